import { freeze } from "/app.js";
import picture from "/frozen/move.json" with { type: "json" };

freeze(picture);
