// oidc-provider with one client and one person. A line on the standard input disables the person.
//
//     node oidc_provider.mjs SITE-AS-JSON

import Provider from "oidc-provider";

const { issuer, client_id, client_secret, redirect_uris, user, name, email, group } = JSON.parse(process.argv[2]);
const claims = { sub: user, preferred_username: user, name, email, email_verified: true, groups: [group] };
let isDisabled = false;
process.stdin.on("data", () => (isDisabled = true));

const { hostname, port } = new URL(issuer);
new Provider(issuer, {
  clients: [{ client_id, client_secret, redirect_uris, grant_types: ["authorization_code", "refresh_token"] }],
  claims: { profile: ["name", "preferred_username"], email: ["email", "email_verified"], groups: ["groups"] },
  findAccount: (_, accountId) => (accountId === user && !isDisabled ? { accountId, claims: () => claims } : undefined),
  pkce: { required: () => true },
  rotateRefreshToken: true,
}).listen(Number(port), hostname);
