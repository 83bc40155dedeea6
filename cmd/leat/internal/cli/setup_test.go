package cli

import (
	"os"
	"testing"

	"leat/cmd/leat/internal/clitest"
)

const timeout = clitest.Timeout

var command = clitest.Command

func TestMain(m *testing.M) { os.Exit(clitest.Main(m, Run)) }
