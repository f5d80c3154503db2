// Updates the page's entry in the browser's history at a limited rate. After 200 updates in ten seconds, Chromium
// ignores all navigation for a while, also clicks on links. Firefox and Safari throw instead.

/** Maximum number of updates without a pause, and the time between further ones. */
const BURST = 20;
const INTERVAL_MS = 400;

/** The time at which a whole burst is allowed again. */
let restedAt = 0;
/** @type {ReturnType<typeof setTimeout> | undefined} */
let timer;

/**
 * Like `history.replaceState`. Of many quick updates, the last one is made a little later, unless the browser has
 * gone to another address by then.
 * @param {unknown} state
 * @param {string} [url]
 */
export function replaceEntry(state, url) {
  clearTimeout(timer);
  const address = location.href;
  const replace = () => {
    if (location.href !== address) return;
    restedAt = Math.max(restedAt, performance.now()) + INTERVAL_MS;
    try {
      history.replaceState(state, "", url);
    } catch {
      // Browsers also limit the size of the state. The page works without it.
    }
  };
  const wait = restedAt - (BURST - 1) * INTERVAL_MS - performance.now();
  if (wait > 0) timer = setTimeout(replace, wait);
  else replace();
}
