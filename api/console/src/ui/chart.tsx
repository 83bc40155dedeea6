import { useEffect, useRef, useState } from 'preact/hooks'
import uPlot from 'uplot'
import 'uplot/dist/uPlot.min.css'
import type { Schemas } from '../api'
import { brief, moment } from '../format'

export interface Series {
  name: string
  /** A colour of style.css, such as ready, flight, delayed, dead or done. */
  colour: string
  values: (number | null)[]
  /** For what is normally zero, such as failures. No line is drawn while it is. */
  sparse?: boolean
}

/** Keeps the zeros beside other values, so that a peak still rises from the axis. */
const withoutZeros = (values: Series['values']) => values.map((v, i) => (v || values[i - 1] || values[i + 1] ? v : null))

/** A time series chart. times are in seconds, and write formats the values. */
export function Chart({
  label,
  times,
  series,
  height = 180,
  write = brief,
}: {
  label: string
  times: number[]
  series: Series[]
  height?: number
  write?: (value: number) => string
}) {
  const box = useRef<HTMLDivElement>(null)
  const plot = useRef<uPlot>(undefined)
  const data: uPlot.AlignedData = [times, ...series.map((s) => (s.sparse ? withoutZeros(s.values) : s.values))]
  const shape = series.map((s) => `${s.name} ${s.colour}`).join()
  const dark = useDark() // redraw on a theme change: a canvas does not update its colours itself

  useEffect(() => {
    const node = box.current
    if (!node) {
      return
    }
    const style = getComputedStyle(node)
    const colour = (name: string) => resolve(node, `var(--${name})`)
    const axis = {
      stroke: colour('quiet'),
      grid: { stroke: colour('line'), width: 1 },
      ticks: { show: false },
      font: `12px ${style.fontFamily}`,
    }
    plot.current = new uPlot(
      {
        width: node.clientWidth,
        height,
        series: [
          { value: (_: uPlot, at: number | null) => (at === null ? '–' : moment(new Date(at * 1000)).slice(0, 16)) },
          ...series.map((s) => ({
            label: s.name,
            stroke: colour(s.colour),
            width: 2,
            points: { show: false },
            value: (_: uPlot, v: number | null) => (v === null && !s.sparse ? '–' : write(v ?? 0)),
          })),
        ],
        axes: [
          { ...axis, size: 30, values: hours },
          { ...axis, size: 64, values: (_: uPlot, ticks: number[]) => ticks.map(write) },
        ],
        scales: { y: { range: (_, __, most) => [0, (most || 1) * 1.1] } },
        cursor: { drag: { x: false, y: false } },
        hooks: {
          // While the mouse is outside the chart, the legend shows the last complete interval.
          setLegend: [(u) => u.cursor.idx == null && u.setLegend({ idx: Math.max(0, u.data[0].length - 2) }, false)],
        },
      },
      data,
      node,
    )
    const observer = new ResizeObserver(() => plot.current?.setSize({ width: node.clientWidth, height }))
    observer.observe(node)
    return () => {
      observer.disconnect()
      plot.current?.destroy()
    }
  }, [shape, height, dark])

  useEffect(() => plot.current?.setData(data))

  const last = series.map((s) => `${s.name} ${write(s.values.findLast((v) => v !== null) ?? 0)}`).join(', ')
  const peak = series.map((s) => `${s.name} ${write(Math.max(0, ...s.values.map((v) => v ?? 0)))}`).join(', ')
  return <div class="chart" ref={box} role="img" aria-label={`${label}. Peak: ${peak}. Now: ${last}`} />
}

/** Follows the theme of the system, which may change while a page is open. */
function useDark(): boolean {
  const [theme] = useState(() => matchMedia('(prefers-color-scheme: dark)'))
  // Only the first render reads matches. If it is read just after a change, Chromium fires no event for that.
  const [dark, setDark] = useState(() => theme.matches)
  useEffect(() => {
    const follow = () => setDark(theme.matches)
    follow()
    theme.addEventListener('change', follow)
    return () => theme.removeEventListener('change', follow)
  }, [])
  return dark
}

/** The statistics of one channel on an axis of time. An interval that the broker leaves out had no events. */
export function overTime(list: Schemas['StatisticsList'], stepSeconds: number) {
  const first = Date.parse(list.from) / 1000
  const size = Math.max(0, Math.ceil((Date.parse(list.to) / 1000 - first) / stepSeconds))
  const rows = new Map(list.statistics.map((s) => [Math.floor((Date.parse(s.from) / 1000 - first) / stepSeconds), s]))
  return {
    times: Array.from({ length: size }, (_, i) => first + i * stepSeconds),
    values: (pick: (s: Schemas['Statistics']) => number) =>
      Array.from({ length: size }, (_, i) => (rows.has(i) ? pick(rows.get(i) as Schemas['Statistics']) : 0)),
  }
}

/** Writes the times under a chart: hours, or days if they are far apart. */
function hours(_: uPlot, ticks: number[]): string[] {
  const days = (ticks[1] ?? 0) - (ticks[0] ?? 0) >= 86400
  return ticks.map((at) => moment(new Date(at * 1000)).slice(...(days ? [5, 10] : [11, 16])))
}

/** Canvas does not know light-dark(): lets the browser compute the colour. */
function resolve(node: HTMLElement, value: string): string {
  const probe = node.appendChild(document.createElement('i'))
  probe.style.color = value
  const { color } = getComputedStyle(probe)
  probe.remove()
  return color
}
