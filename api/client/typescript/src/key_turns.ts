// The updates of one key take turns within a client. Only one could win, and the others would load and decide in vain.

/**
 * For how many milliseconds one turn may hold up the others. Its decision may be waiting for one of them, so they then go on
 * without a turn, which the version check keeps safe.
 */
const patience = 1000

/** The updates of one key, in order. The first has the turn. */
interface Line {
  places: Set<{ wake?: () => void }>
  turnBegan: number
}

/** @internal The lines of the keys that are being updated. */
export class KeyTurns {
  private readonly lines = new Map<string, Line>()

  /** Takes a place in a key's line, which the caller has to leave. wait resolves at its turn, or when it has left. */
  join(stream: string, key: string): { wait(): Promise<void>; leave(): void } {
    const name = JSON.stringify([stream, String(key)])
    const line: Line = this.lines.get(name) ?? { places: new Set(), turnBegan: performance.now() }
    const mine: { wake?: () => void } = {}
    const first = () => line.places.values().next().value
    this.lines.set(name, line)
    line.places.add(mine)
    return {
      wait: async () => {
        const left = () => line.turnBegan + patience - performance.now()
        while (line.places.has(mine) && first() !== mine && left() > 0) {
          let timer: ReturnType<typeof setTimeout> | undefined
          await new Promise<void>((resolve) => {
            mine.wake = resolve
            timer = setTimeout(resolve, left())
          })
          clearTimeout(timer)
        }
      },
      leave: () => {
        if (first() === mine) {
          line.turnBegan = performance.now()
        }
        line.places.delete(mine)
        mine.wake?.()
        first()?.wake?.()
        if (line.places.size === 0) {
          this.lines.delete(name)
        }
      },
    }
  }
}
