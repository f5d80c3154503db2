import { freeze } from "/app.js";

freeze(null, { sheet: { kind: "help" } });
