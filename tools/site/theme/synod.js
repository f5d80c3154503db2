// Adds a link to the laboratory to mdBook's menu bar. This script is in the root of the site.

document.querySelector(".right-buttons")?.prepend(
  Object.assign(document.createElement("a"), {
    className: "laboratory",
    href: new URL("lab/", /** @type {HTMLScriptElement} */ (document.currentScript).src).href,
    textContent: "Laboratory",
  }),
);
