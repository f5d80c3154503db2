import { freeze } from "/app.js";
import picture from "/frozen/transaction.json" with { type: "json" };

freeze(picture);
