// The sign-in at an OpenID Connect issuer: the authorization code flow with PKCE.

import * as api from "./api.js";
import { h, problem, query } from "./dom.js";

const PAGE = location.origin + location.pathname;
const random = () => api.base64url(crypto.getRandomValues(new Uint8Array(32)));

/** The button, if the server has an issuer for the page. */
export function signInButton() {
  return api.anonymous("GET", "oidc").then(
    (client) => h("p", {}, h("button", { id: "oidc", onclick: () => begin(client) }, `Sign in with ${new URL(client.issuer).host}`)),
    (error) => error.code === 503 && problem(error));
}

/** @param {Json} client */
async function begin({ url, clientId, scope }) {
  const [state, nonce, verifier] = [random(), random(), random()];
  sessionStorage.setItem("oidc", JSON.stringify({ state, nonce, verifier, view: location.hash }));
  const challenge = api.base64url(new Uint8Array(await crypto.subtle.digest("SHA-256", new TextEncoder().encode(verifier))));
  const parameters = {
    response_type: "code", client_id: clientId, redirect_uri: PAGE, scope, state, nonce, code_challenge: challenge, code_challenge_method: "S256",
  };
  location.assign(`${url}${url.includes("?") ? "&" : "?"}${query(parameters)}`);
}

/**
 * Begins a session after the issuer has sent the browser back.
 * @param {URLSearchParams} answer
 */
export async function finish(answer) {
  const begun = JSON.parse(sessionStorage.getItem("oidc") ?? "null");
  sessionStorage.removeItem("oidc");
  history.replaceState(null, "", PAGE + (begun?.view ?? ""));
  if (!begun || begun.state !== answer.get("state")) throw new Error("This sign-in did not begin in this tab.");
  if (answer.has("error")) throw new Error(`The issuer has refused the sign-in: ${answer.get("error_description") ?? answer.get("error")}`);
  const grant = query({ code: answer.get("code"), verifier: begun.verifier, redirect: PAGE });
  const { idToken } = await api.anonymous("POST", "oidc", { "kontiki-grant": String(grant) });
  // The server verifies everything but the nonce, which only this tab knows.
  const claims = JSON.parse(atob(idToken.split(".")[1].replaceAll("-", "+").replaceAll("_", "/")));
  if (claims.nonce !== begun.nonce) throw new Error("The token belongs to another sign-in.");
  const { code } = await api.anonymous("POST", "/kontiki/v1/sign-in", { authorization: `Bearer ${idToken}` }).catch((error) => {
    throw error.code === 401 ? new Error("The cluster does not accept this token. Compare its claims with --authentication-config.") : error;
  });
  await api.signIn(code);
}
