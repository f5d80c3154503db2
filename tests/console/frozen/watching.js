import { freeze } from "/app.js";
import picture from "/frozen/healthy.json" with { type: "json" };

freeze(picture, { info: { v: 1, demo: false, version: "0.1.0", load: 0, worlds: ["live"] } });
