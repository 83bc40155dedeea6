package pubsub_test

import (
	"os"
	"testing"

	"leat/api/internal/exampletest"
)

func TestMain(m *testing.M) { os.Exit(exampletest.Main(m)) }
