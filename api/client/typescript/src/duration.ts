// Durations in the spellings that the broker reads.

const units: [RegExp, number][] = [
  [/^ns$/, 1e-6],
  [/^[uµμ]s$/, 1e-3],
  [/^(ms|msec|milliseconds?)$/, 1],
  [/^(s|secs?|seconds?)$/, 1000],
  [/^(m|mins?|minutes?)$/, 60_000],
  [/^(h|hrs?|hours?)$/, 3_600_000],
  [/^(d|days?)$/, 86_400_000],
  [/^(w|weeks?)$/, 604_800_000],
]

/** Reads a duration such as 1m30s, -3ms or PT30S. Returns NaN for anything else. */
export function milliseconds(duration: unknown): number {
  const [, sign, given = ''] = /^([+-]?)(.*)$/.exec(typeof duration === 'string' ? duration.trim() : '') ?? []
  const iso = /^P((?:\d+[WD])*)(?:T((?:[\d.]+[HMS])+))?$/.exec(given)
  const text = iso ? `${iso[1]}${iso[2] ?? ''}`.toLowerCase() : given
  let total = 0
  const rest = text.replace(/([\d.]+(?:e[+-]?\d+)?)\s*(\p{L}+)\s*/guy, (_, number: string, unit: string) => {
    const known = unit !== 'M' && units.find(([names]) => names.test(unit.toLowerCase())) // M could be minutes or months
    total += known ? Number(number) * known[1] : Number.NaN
    return ''
  })
  return text === '0' || (text && !rest) ? (sign === '-' ? -total : total) : Number.NaN
}
