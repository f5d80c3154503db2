import { freeze } from "/app.js";
import picture from "/frozen/sharded.json" with { type: "json" };

freeze(picture);
