package storage

import _ "leat/migrations/testenv" // keeps the developer's own settings out of the tests
