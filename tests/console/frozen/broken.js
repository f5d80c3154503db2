import { freeze } from "/app.js";
import picture from "/frozen/broken.json" with { type: "json" };

freeze(picture, { sheet: { kind: "properties" } });
