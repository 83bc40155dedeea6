// Python and TypeScript snippets for the "Try it" page.

/** A message as somebody wrote it. An empty text leaves the field out. */
export interface Draft {
  payload: string
  contentType: string
  routingKey: string
  headers: string
  priority: string
  delay: string
  ttl: string
  dedupId: string
}

const quote = (text: string) => JSON.stringify(text)

/** Rewrites JSON as a literal of a language, which spells some words and numbers in its own way. */
const literal = (json: string, spell: (word: string) => string) =>
  json.replace(/"(?:[^"\\]|\\.)*"|[\w.+-]+|[,:]|\s+/g, (token) =>
    token[0] === '"' ? quote(JSON.parse(token)) : ',:'.includes(token) ? `${token} ` : token.trim() && spell(token),
  )

/** Whether the clients encode the value of a JSON text to the same bytes. Other payloads have to be given as bytes. */
const survives = (json: string) => JSON.stringify(JSON.parse(json)) === json && !/\de[+-]|\.0000|"__proto__"/.test(json)

const units: Record<string, number> = { h: 3600, m: 60, s: 1, ms: 0.001 }

/** Turns 1h30m into 5400. */
const seconds = (text: string) =>
  [...text.matchAll(/([\d.]+)(\D+)/g)].reduce((sum, [, n, unit]) => sum + Number(n) * (units[unit as string] ?? 0), 0)

const pythonValue = (json: string) => literal(json, (word) => ({ true: 'True', false: 'False', null: 'None' })[word] ?? word)

function pythonProgram(statements: string[], secured: boolean): string {
  const token = secured ? ', token=os.environ["LEAT_TOKEN"]' : ''
  return `${secured ? 'import os\n\n' : ''}import leat

with leat.Client(${quote(location.origin)}${token}) as client:
    ${statements.join('\n    ')}
`
}

export const python = {
  publish(channel: string, draft: Draft, json: boolean, secured: boolean): string {
    const { payload, contentType, routingKey, headers, priority, delay, ttl, dedupId } = draft
    const value = json && survives(payload)
    const given = [
      quote(channel),
      value ? pythonValue(payload) : `${quote(payload)}.encode()`,
      (!value || contentType !== 'application/json') && `content_type=${quote(contentType)}`,
      routingKey && `key=${quote(routingKey)}`,
      headers && `headers=${pythonValue(headers)}`,
      priority && `priority=${Number(priority)}`,
      delay && `delay=${seconds(delay)}`,
      ttl && `ttl=${seconds(ttl)}`,
      dedupId && `dedup_id=${quote(dedupId)}`,
    ].filter(Boolean)
    const call =
      given.length > 2
        ? ['published = client.publish(', ...given.map((g) => `    ${g},`), ')']
        : [`published = client.publish(${given.join(', ')})`]
    return pythonProgram([...call, 'print(published["messageId"])'], secured)
  },

  /** Calls a route of a queue. Applications use consume, which polls and settles by itself. */
  post: (queue: string, verb: string, body: string, secured: boolean) =>
    pythonProgram(
      [`body = ${pythonValue(body)}`, `print(client.call("POST", "/v1/queues/{name}/${verb}", body, name=${quote(queue)}))`],
      secured,
    ),
}

const scriptValue = (json: string) => literal(json, (word) => (/^-?\d{16,}$/.test(word) ? `${word}n` : word))

const script = (statements: string[], secured: boolean) => `import { Client } from "leat-client"

const leat = new Client(${quote(location.origin)}${secured ? ', { token: process.env.LEAT_TOKEN }' : ''})
${statements.join('\n')}
`

export const typescript = {
  publish(channel: string, draft: Draft, json: boolean, secured: boolean): string {
    const { payload, contentType, routingKey, headers, priority, delay, ttl, dedupId } = draft
    const value = json && survives(payload)
    const options = [
      (!value || contentType !== 'application/json') && `contentType: ${quote(contentType)}`,
      routingKey && `key: ${quote(routingKey)}`,
      headers && `headers: ${scriptValue(headers)}`,
      priority && `priority: ${Number(priority)}`,
      delay && `delay: ${quote(delay)}`,
      ttl && `ttl: ${quote(ttl)}`,
      dedupId && `dedupId: ${quote(dedupId)}`,
    ].flatMap((option) => (option ? `  ${option},\n` : []))
    return script(
      [
        `const payload = ${value ? scriptValue(payload) : `new TextEncoder().encode(${quote(payload)})`}`,
        `const published = await leat.publish(${quote(channel)}, payload${options.length > 0 ? `, {\n${options.join('')}}` : ''})`,
        'console.log(published.messageId)',
      ],
      secured,
    )
  },

  post: (queue: string, verb: string, body: string, secured: boolean) =>
    script(
      [
        `const result = await leat.call("post", "/v1/queues/{name}/${verb}", {`,
        `  path: { name: ${quote(queue)} },`,
        `  body: ${scriptValue(body)},`,
        '})',
        'console.log(result)',
      ],
      secured,
    ),
}
