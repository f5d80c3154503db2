import { freeze } from "/app.js";
import picture from "/frozen/html.json" with { type: "json" };

freeze(picture);
