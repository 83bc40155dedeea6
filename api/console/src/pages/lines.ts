// Snippets for the "Try it" page: the same call with the same values for curl, leat, SQL and the three clients.

import { address } from '../api'
import { type Draft, python, typescript } from './lines_scripts'

export type Lines = Record<'curl' | 'leat' | 'SQL' | 'Go' | 'Python' | 'TypeScript', string>

export const isJSON = (contentType: string) => /^application\/(.+\+)?json\b/.test(contentType)

export function publishLines(channel: string, draft: Draft, secured: boolean): Lines {
  const { payload, contentType, routingKey, headers, priority, delay, ttl, dedupId } = draft
  const plain = contentType === 'application/json'
  const fields = [
    isJSON(contentType) ? `"payload":${payload}` : `"payloadBase64":"${base64(payload)}"`,
    !plain && `"contentType":${JSON.stringify(contentType)}`,
    routingKey && `"routingKey":${JSON.stringify(routingKey)}`,
    headers && `"headers":${headers}`,
    priority && `"priority":${priority}`,
    delay && `"delay":"${delay}"`,
    ttl && `"ttl":"${ttl}"`,
    dedupId && `"dedupId":${JSON.stringify(dedupId)}`,
  ]
  const flags = [
    !plain && ['--content-type', contentType],
    routingKey && ['--key', routingKey],
    headers && ['--headers', headers],
    priority && ['--priority', priority],
    delay && ['--delay', delay],
    ttl && ['--ttl', ttl],
    dedupId && ['--dedup-id', dedupId],
  ]
  const named = [
    !plain && `content_type => ${sql(contentType)}`,
    routingKey && `routing_key => ${sql(routingKey)}`,
    headers && `headers => ${sql(headers)}`,
    priority && `priority => ${priority}::smallint`,
    delay && `deliver_at => now() + ${sql(delay)}::interval`,
    ttl && `expires_at => now() + ${sql(ttl)}::interval`,
    dedupId && `dedup_id => ${sql(dedupId)}`,
  ]
  const assigned = [
    !plain && `ContentType = ${go(contentType)}`,
    routingKey && `RoutingKey = ${go(routingKey)}`,
    headers && `Headers = []byte(${go(headers)})`,
    priority && `Priority = ${priority}`,
    delay && `Delay = ${duration(delay)}`,
    ttl && `TTL = ${duration(ttl)}`,
    dedupId && `DedupID = ${go(dedupId)}`,
  ]
  // Use stdin if the payload would be parsed as a flag, or is too long for a command line.
  const piped = payload.startsWith('-') || payload.length > 30_000
  // Text that looks like a bytea hex literal needs an explicit conversion.
  const text = /^\\x[\da-f\s]*$/i.test(payload) ? `convert_to(${sql(payload)}, 'UTF8')` : sql(payload)
  return {
    curl: curl(
      address('/v1/channels/{name}/messages', { path: { name: channel } }),
      `{"messages":[{${list(fields, ',')}}]}`,
      secured,
    ),
    leat: piped
      ? `printf %s ${shell(payload)} | ${leat('publish', channel, ...pairs(flags))}`
      : leat('publish', channel, payload, ...pairs(flags)),
    SQL: `select leat.publish(${list([sql(channel), text, ...named], ', ')});`,
    Go: program(
      [
        `message := api.Message{${isJSON(contentType) ? 'Payload' : 'PayloadBase64'}: []byte(${go(payload)})}`,
        ...assigned.filter((line) => line !== false && line !== '').map((line) => `message.${line}`),
        `published, err := leat.Publish(context.Background(), ${go(channel)}, message)`,
        ...check,
        'fmt.Println(published.MessageID)',
      ],
      secured,
      delay || ttl ? ['leat/api', 'time'] : ['leat/api'],
    ),
    Python: python.publish(channel, draft, isJSON(contentType), secured),
    TypeScript: typescript.publish(channel, draft, isJSON(contentType), secured),
  }
}

export function pollLines(queue: string, lease: string, routingKey: string, secured: boolean): Lines {
  const body = list(['"max":1', `"lease":"${lease}"`, routingKey && `"routingKeys":[${JSON.stringify(routingKey)}]`], ',')
  const named = list(
    [sql(queue), 'max => 1', `lease => ${sql(lease)}`, routingKey && `routing_keys => array[${sql(routingKey)}]`],
    ', ',
  )
  const fields = list(['Max: 1', `Lease: ${duration(lease)}`, routingKey && `RoutingKeys: []string{${go(routingKey)}}`], ', ')
  return {
    curl: curl(address('/v1/queues/{name}/poll', { path: { name: queue } }), `{${body}}`, secured),
    leat: leat('poll', queue, '--lease', lease, ...(routingKey ? ['--key', routingKey] : [])),
    SQL: `select * from leat.poll(${named});`,
    Go: program(
      [
        `deliveries, err := leat.Poll(context.Background(), ${go(queue)}, api.PollRequest{${fields}})`,
        ...check,
        'for _, d := range deliveries {',
        '\tfmt.Println(d.Receipt, string(d.Bytes()))',
        '}',
      ],
      secured,
      ['leat/api', 'time'],
    ),
    Python: python.post(queue, 'poll', `{${body}}`, secured),
    TypeScript: typescript.post(queue, 'poll', `{${body}}`, secured),
  }
}

/** What a consumer does with its message. */
export type Settlement = 'ack' | 'release' | 'retry' | 'deadLetter' | 'extend'

export function settleLines(
  queue: string,
  receipt: string,
  action: Settlement,
  { reason, lease }: { reason: string; lease: string },
  secured: boolean,
): Lines {
  const nack = action === 'retry' || action === 'deadLetter'
  const verb = nack ? 'nack' : action
  const name = verb.replace(/^./, (c) => c.toUpperCase())
  const why = nack && reason
  const until = verb === 'extend' && lease
  const body = [
    `"receipts":["${receipt}"]`,
    nack && `"action":"${action}"`,
    why && `"reason":${JSON.stringify(why)}`,
    until && `"lease":"${until}"`,
  ]
  const flags = [nack && ['--action', action], why && ['--reason', why], until && ['--lease', until]]
  const named = [
    sql(queue),
    `array['${receipt}']`,
    nack && `action => '${action}'`,
    why && `reason => ${sql(why)}`,
    until && `lease => ${sql(until)}`,
  ]
  const fields = [
    `Receipts: []string{"${receipt}"}`,
    nack && `Action: "${action}"`,
    why && `Reason: ${go(why)}`,
    until && `Lease: ${duration(until)}`,
  ]
  const given = nack || until ? `api.${name}Request{${list(fields, ', ')}}` : `"${receipt}"`
  return {
    curl: curl(address('/v1/queues/{name}/{verb}', { path: { name: queue, verb } }), `{${list(body, ',')}}`, secured),
    leat: leat(verb, queue, receipt, ...pairs(flags)),
    SQL: `select * from leat.${verb}(${list(named, ', ')});`,
    Go: program(
      [
        `result, err := leat.${name}(context.Background(), ${go(queue)}, ${given})`,
        ...check,
        'fmt.Println(result.Settled, result.Failed)',
      ],
      secured,
      until ? ['leat/api', 'time'] : nack ? ['leat/api'] : [],
    ),
    Python: python.post(queue, verb, `{${list(body, ',')}}`, secured),
    TypeScript: typescript.post(queue, verb, `{${list(body, ',')}}`, secured),
  }
}

type Maybe<T> = T | false | ''

const list = (items: Maybe<string>[], between: string) => items.filter(Boolean).join(between)
const pairs = (flags: Maybe<string[]>[]) => flags.flatMap((flag) => flag || [])

function curl(path: string, body: string, secured: boolean): string {
  const lines = [
    `curl -fsS ${shell(location.origin + path)}`,
    secured && '-H "Authorization: Bearer $LEAT_TOKEN"',
    "-H 'Content-Type: application/json'",
  ]
  // Pipe a large body through stdin, because it could exceed the length limit of a command line.
  return body.length > 30_000
    ? `printf %s ${shell(body)} | ${list([...lines, '--data-binary @-'], ' ')}`
    : list([...lines, `-d ${shell(body)}`], ' \\\n  ')
}

function leat(...args: string[]): string {
  const url = location.origin === 'http://127.0.0.1:8080' ? '' : ` --url ${shell(location.origin)}`
  return `leat${url} ${args.map(shell).join(' ')}`
}

/** Quotes a word for a POSIX shell, if it has to be quoted. */
const shell = (text: string) => (/^[\w./:=-]+$/.test(text) ? text : `'${text.replaceAll("'", `'\\''`)}'`)

const sql = (text: string) => `'${text.replaceAll("'", "''")}'`

/** Writes a string of Go: raw if that is easier to read. */
const go = (text: string) =>
  /["\\]/.test(text) && !/`|[^\P{C}\n\t]/u.test(text)
    ? `\`${text}\``
    : JSON.stringify(text).replace(/\p{C}/gu, (c) => `\\U${c.codePointAt(0)?.toString(16).padStart(8, '0')}`)

const units: Record<string, string> = {
  h: 'Hour',
  m: 'Minute',
  s: 'Second',
  ms: 'Millisecond',
  us: 'Microsecond',
  ns: 'Nanosecond',
}

/** Turns 1h30m into an expression of Go. */
function duration(text: string): string {
  const parts = [...text.matchAll(/([\d.]+)(\D+)/g)].map(([, n, unit]) => [n, `time.${units[unit as string]}`])
  return `api.Duration(${parts.map((part) => part.join(parts.length > 1 ? '*' : ' * ')).join(' + ')})`
}

const check = ['if err != nil {', '\tlog.Fatal(err)', '}']

/** A whole program around some statements, which need these packages. */
function program(statements: string[], secured: boolean, packages: string[]): string {
  const lines = (names: string[]) =>
    names
      .sort()
      .map((name) => `\t"${name}"\n`)
      .join('')
  const ours = (name: string) => name.startsWith('leat/')
  const all = ['context', 'fmt', 'log', 'leat/api/client', ...packages, ...(secured ? ['os'] : [])]
  return `package main

import (
${lines(all.filter((name) => !ours(name)))}
${lines(all.filter(ours))})

func main() {
	leat, err := client.New(${go(location.origin)}, client.Options{${secured ? 'Token: os.Getenv("LEAT_TOKEN")' : ''}})
	${[...check, ...statements].join('\n\t')}
}
`
}

/** Writes the UTF-8 bytes of a text in base64. */
export function base64(text: string): string {
  return new TextEncoder().encode(text).toBase64()
}
