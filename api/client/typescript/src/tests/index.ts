// All tests in one process, because they share a broker.
import './publish.js'
import './consume.js'
import './subscribe.js'
import './versions.js'
import './torture.js'
import './package.js'
import './access.js'
import './testing.js'
