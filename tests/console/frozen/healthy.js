import { freeze } from "/app.js";
import picture from "/frozen/healthy.json" with { type: "json" };

freeze(picture);
