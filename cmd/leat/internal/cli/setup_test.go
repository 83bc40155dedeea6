package cli

import (
	"os"
	"testing"

	"leat/cmd/leat/internal/clitest"
)

const timeout = clitest.Timeout

var command = clitest.Command

func TestMain(m *testing.M) {
	version = "1.100.0" // newer than the brokers that tests imitate
	os.Exit(clitest.Main(m, Run))
}
