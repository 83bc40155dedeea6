// How the console writes numbers and times.

const whole = new Intl.NumberFormat('en', { maximumFractionDigits: 0 })
const short = new Intl.NumberFormat('en', { notation: 'compact', maximumSignificantDigits: 3 })

export const count = (n: number) => whole.format(n)

/** Writes a number briefly: 12.3K. */
export const brief = (n: number) => (Math.abs(n) < 10_000 && Number.isInteger(n) ? whole.format(n) : short.format(n))

const coarse = new Intl.NumberFormat('en', { maximumSignificantDigits: 2 })

/** Writes a rate: 0.017, 4.2, 1,250 or 12.3K. */
export const rate = (n: number) => (n < 10 ? coarse.format(n) : brief(Math.round(n)))

/** Writes "1 message" or "2 messages". */
export const many = (n: number, noun: string, nouns = `${noun}s`) => `${count(n)} ${n === 1 ? noun : nouns}`

const withoutCase = (text: string) => text.replaceAll('İ', 'i').toLowerCase().toUpperCase()

/** Reports whether a text has a part in any case, by the broker's rule for the names of channels: Größe has GRÖSS. */
export const contains = (text: string, part: string): boolean => withoutCase(text).includes(withoutCase(part))

export function bytes(n: number): string {
  const units = ['bytes', 'kB', 'MB', 'GB', 'TB', 'PB']
  let unit = 0
  while (n >= 1000 && unit < units.length - 1) {
    n /= 1000
    unit++
  }
  return `${unit === 0 || n >= 100 ? Math.round(n) : n.toPrecision(2)} ${units[unit]}`
}

/** Writes a span of time with its two largest units: 3 min 20 s. */
export function span(seconds: number): string {
  if (seconds < 1) {
    return seconds <= 0 ? '0 s' : `${Math.max(1, Math.round(seconds * 1000))} ms`
  }
  const units: [string, number][] = [
    ['d', 86400],
    ['h', 3600],
    ['min', 60],
    ['s', 1],
  ]
  const first = units.findIndex(([, size]) => seconds >= size)
  const [name, size] = units[first] as [string, number]
  const next = units[first + 1]
  const rest = next ? Math.floor((seconds % size) / next[1]) : 0
  return `${Math.floor(seconds / size)} ${name}${rest > 0 && next ? ` ${rest} ${next[0]}` : ''}`
}

const time = new Intl.DateTimeFormat('sv-SE', {
  year: 'numeric',
  month: '2-digit',
  day: '2-digit',
  hour: '2-digit',
  minute: '2-digit',
  second: '2-digit',
})

/** Writes a time as the log has it, in the time zone of the browser. */
export function moment(at: string | Date): string {
  const date = new Date(at)
  return Number.isNaN(date.getTime()) ? String(at) : time.format(date)
}

/** Values of <input type="datetime-local">, which are in the time zone of the browser. */
export const timeField = {
  /** The bounds make a year invalid until it has all four digits. */
  attributes: { type: 'datetime-local', step: 1, min: '1000-01-01T00:00', max: '9999-12-31T23:59:59', required: true } as const,
  read: (value: string): string | undefined => new Date(value).toJSON() ?? undefined,
  write: (at: string | Date) => moment(at).replace(' ', 'T'),
}
