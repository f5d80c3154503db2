import { freeze } from "/app.js";
import picture from "/frozen/no-majority.json" with { type: "json" };

freeze(picture);
