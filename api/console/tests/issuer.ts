// An OpenID Connect issuer, at which one person can log in.

import { createHash, generateKeyPairSync, randomUUID, sign } from 'node:crypto'
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { text } from 'node:stream/consumers'

const encode = (part: object) => Buffer.from(JSON.stringify(part)).toString('base64url')

/** Starts an issuer, whose ID tokens have these claims. Its host is not the broker's, so the browser comes back from another site. */
export async function startIssuer(claims: object): Promise<{ url: string } & Disposable> {
  const { publicKey, privateKey } = generateKeyPairSync('rsa', { modulusLength: 2048 })
  const logins = new Map<string | null, URLSearchParams>() // the authorization requests by their codes
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const url = `http://localhost:${(server.address() as AddressInfo).port}`

  function idToken(login: URLSearchParams): string {
    const iat = Math.floor(Date.now() / 1000)
    const payload = { iss: url, aud: login.get('client_id'), nonce: login.get('nonce'), iat, exp: iat + 600, ...claims }
    const signed = `${encode({ alg: 'RS256', kid: 'one' })}.${encode(payload)}`
    return `${signed}.${sign('sha256', Buffer.from(signed), privateKey).toString('base64url')}`
  }

  server.on('request', async (request, response) => {
    const { pathname, searchParams } = new URL(request.url as string, url)
    const json = (body: object, status = 200) =>
      response.writeHead(status, { 'Content-Type': 'application/json' }).end(JSON.stringify(body))
    switch (pathname) {
      case '/.well-known/openid-configuration':
        return json({
          issuer: url,
          authorization_endpoint: `${url}/authorize`,
          token_endpoint: `${url}/token`,
          jwks_uri: `${url}/keys`,
          id_token_signing_alg_values_supported: ['RS256'],
        })
      case '/keys':
        return json({ keys: [{ ...publicKey.export({ format: 'jwk' }), kid: 'one', alg: 'RS256', use: 'sig' }] })
      case '/authorize': {
        const code = randomUUID()
        logins.set(code, searchParams)
        const back = `${searchParams.get('redirect_uri')}?code=${code}&amp;state=${searchParams.get('state')}`
        return response.writeHead(200, { 'Content-Type': 'text/html' }).end(`<a href="${back}">Allow</a>`)
      }
      case '/token': {
        const form = new URLSearchParams(await text(request))
        const login = logins.get(form.get('code'))
        const challenge = createHash('sha256')
          .update(form.get('code_verifier') ?? '')
          .digest('base64url')
        return login?.get('code_challenge') === challenge
          ? json({ token_type: 'Bearer', access_token: 'opaque', id_token: idToken(login) })
          : json({ error: 'invalid_grant' }, 400)
      }
      default:
        return json({}, 404)
    }
  })
  return { url, [Symbol.dispose]: () => server.close().closeAllConnections() }
}
