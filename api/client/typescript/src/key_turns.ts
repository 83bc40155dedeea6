// The updates of one key take turns within a client. Only one could win, and the others would load and decide in vain.

/**
 * For how many milliseconds one turn may hold up the others. Its decision may be waiting for one of them, so the turn then passes
 * to the next, which the version check keeps safe. If all went on at once, a busy key's line would never form again.
 */
const patience = 1000

interface Place {
  wake?: () => void
}

/** The updates of one key, in order. The first has the turn. */
interface Line {
  places: Set<Place>
  turnBegan: number
}

const firstIn = (line: Line) => line.places.values().next().value

/** @internal The lines of the keys that are being updated. */
export class KeyTurns {
  private readonly lines = new Map<string, Line>()

  /**
   * Returns the turn of a new update, which the caller has to leave. wait resolves when the update has the turn, or has left. One
   * that has lost its turn goes to the end of the line.
   */
  of(stream: string, key: string): { wait(): Promise<void>; leave(): void } {
    const name = JSON.stringify([stream, String(key)])
    const mine: Place = {}
    let hasLeft = false
    return {
      wait: async () => (hasLeft ? undefined : this.wait(name, mine)),
      leave: () => {
        hasLeft = true
        this.remove(name, mine)
      },
    }
  }

  private async wait(name: string, mine: Place): Promise<void> {
    const line: Line = this.lines.get(name) ?? { places: new Set(), turnBegan: performance.now() }
    this.lines.set(name, line)
    line.places.add(mine)
    while (line.places.has(mine) && firstIn(line) !== mine) {
      const left = line.turnBegan + patience - performance.now()
      if (left > 0) {
        let timer: ReturnType<typeof setTimeout> | undefined
        await new Promise<void>((resolve) => {
          mine.wake = resolve
          timer = setTimeout(resolve, left)
        })
        clearTimeout(timer)
      } else {
        this.remove(name, firstIn(line) as Place)
      }
    }
  }

  private remove(name: string, place: Place): void {
    const line = this.lines.get(name)
    if (!line) {
      return
    }
    if (firstIn(line) === place) {
      line.turnBegan = performance.now()
    }
    line.places.delete(place)
    place.wake?.()
    firstIn(line)?.wake?.()
    if (line.places.size === 0) {
      this.lines.delete(name)
    }
  }
}
