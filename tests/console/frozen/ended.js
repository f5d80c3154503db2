import { freeze } from "/app.js";
import picture from "/frozen/empty.json" with { type: "json" };

freeze(picture, { link: "ended" });
