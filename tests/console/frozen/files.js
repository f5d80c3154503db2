import { freeze } from "/app.js";

freeze(null, { page: "files" });
