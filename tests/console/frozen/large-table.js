import { freeze } from "/app.js";
import picture from "/frozen/large.json" with { type: "json" };

freeze(picture, { table: true });
