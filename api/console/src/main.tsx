import { render } from 'preact'
import { App } from './app'
import { watchLoads } from './busy'

const root = document.getElementById('app')
if (root) {
  watchLoads()
  render(<App />, root)
}
