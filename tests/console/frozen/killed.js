import { freeze } from "/app.js";
import picture from "/frozen/killed.json" with { type: "json" };

freeze(picture);
