import { freeze } from "/app.js";

freeze(null, { link: "refused", info: null });
