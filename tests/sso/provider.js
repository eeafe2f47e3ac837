// A real OpenID Connect provider for tests/e2e/tests/platform/access/sso: node provider.js REDIRECT_URL PEOPLE_FILE
//
// PEOPLE_FILE maps subjects to their claims, and is read at every request, so a test changes groups or removes a person by
// writing it. While a file PEOPLE_FILE.down exists, every request fails. While PEOPLE_FILE.token exists, the token
// endpoint responds with the [status, body] in it. The login form accepts any password. It prints its issuer URL when it
// is ready.

import { generateKeyPairSync } from "node:crypto";
import { existsSync, readFileSync } from "node:fs";
import { createServer } from "node:http";
import Provider from "oidc-provider";

const [redirect, peopleFile] = process.argv.slice(2);
const server = createServer();
await new Promise((listening) => server.listen(0, "127.0.0.1", listening));
const issuer = `http://127.0.0.1:${server.address().port}`;
const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });

const provider = new Provider(issuer, {
  clients: [{
    client_id: "platform",
    // The secret contains characters that HTTP Basic authentication must encode.
    client_secret: "a secret: 100%+",
    redirect_uris: [redirect],
    grant_types: ["authorization_code", "refresh_token", "urn:ietf:params:oauth:grant-type:device_code"],
  }, {
    client_id: "terminal",
    token_endpoint_auth_method: "none",
    response_types: [],
    grant_types: ["refresh_token", "urn:ietf:params:oauth:grant-type:device_code"],
  }],
  jwks: { keys: [privateKey.export({ format: "jwk" })] },
  cookies: { keys: ["for tests"] },
  claims: { profile: ["name", "preferred_username"], email: ["email"], groups: ["groups"] },
  features: { deviceFlow: { enabled: true } },
  pkce: { required: () => true },
  // The strictest setting: a refresh token that is used twice ends the grant.
  rotateRefreshToken: true,
  findAccount(_, sub) {
    const person = JSON.parse(readFileSync(peopleFile, "utf8"))[sub];
    return person ? { accountId: sub, claims: () => ({ ...person, sub }) } : undefined;
  },
});
provider.use(async (context, next) => {
  if (existsSync(`${peopleFile}.down`)) {
    context.status = 503;
    return;
  }
  if (context.path === "/token" && existsSync(`${peopleFile}.token`)) {
    [context.status, context.body] = JSON.parse(readFileSync(`${peopleFile}.token`, "utf8"));
    return;
  }
  await next();
  // Like Okta, reject a request that names the client twice.
  if (context.get("authorization") && context.oidc?.body?.client_id) {
    [context.status, context.body] = [400, { error: "multiple_client_credentials" }];
  }
  // Clients wait 5 seconds between polls unless they are told otherwise.
  if (context.body?.device_code) context.body.interval = 1;
});
server.on("request", provider.callback());
// Exit when the test does: the test holds this process's standard input open.
process.stdin.on("end", () => process.exit()).resume();
console.log(issuer);
