// The session of this tab. Its token is not in a cookie, so no other site can send it, and not in a storage that outlasts the
// tab. A new tab gets it from the open ones.

/**
 * @typedef {object} Session
 * @property {string} user
 * @property {string} token
 * @property {string} readingToken The token of the sign-in, which cannot write.
 * @property {boolean} edit
 * @property {string} [namespace] That of the user's kubeconfig.
 */

/** How long a new tab collects offers. It still takes one that comes later. */
const OFFERS_MS = 250;

const tabs = new BroadcastChannel("session");

/** Receives "replaced" when the session has ended, or when another tab has offered one late. */
export const sessionEvents = new EventTarget();

/** @type {Session | null} */
let session = JSON.parse(sessionStorage.getItem("session") ?? "null");
let usedAt = 0;
/** @type {((offer: {session: Session, usedAt: number}) => void) | null} */
let receiveOffer = null;

export const stored = () => session;

/** @param {Session | null} next */
export function keep(next) {
  receiveOffer = null;
  usedAt = Date.now();
  session = next;
  sessionStorage.setItem("session", JSON.stringify(next));
}

/** Forgets the session in all tabs that share it. */
export function end() {
  tabs.postMessage({ ended: session?.readingToken });
  replace(null);
}

/** @param {Session | null} next */
function replace(next) {
  keep(next);
  sessionEvents.dispatchEvent(new Event("replaced"));
}

/** Takes over the session of another tab, without Edit. Tabs can have different users, and the link was in the one used last. */
export async function borrow() {
  /** @type {{session: Session, usedAt: number}[]} */
  const offers = [];
  receiveOffer = (offer) => offers.push(offer);
  tabs.postMessage({ isAsking: true });
  await new Promise((wake) => setTimeout(wake, OFFERS_MS));
  if (session) return;

  const [latest] = offers.sort((one, other) => other.usedAt - one.usedAt);
  if (latest) keep(latest.session);
  else receiveOffer = (offer) => replace(offer.session);
}

tabs.onmessage = ({ data: { isAsking, offer, ended } }) => {
  if (offer) receiveOffer?.(offer);
  if (!session?.readingToken) return;
  if (isAsking) tabs.postMessage({ offer: { session: { ...session, token: session.readingToken, edit: false }, usedAt } });
  if (ended === session.readingToken) replace(null);
};

for (const type of ["pointerdown", "keydown"]) addEventListener(type, () => (usedAt = Date.now()));
