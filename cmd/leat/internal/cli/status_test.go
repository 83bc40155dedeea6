package cli

import (
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

func TestStatusNamesFailingAttempts(t *testing.T) {
	t.Parallel()
	_, database := dbtest.BorrowURL(t)
	broker := clitest.Serve(t, "--database-url", database)
	broker.Leat("channel", "declare", "prices", "--kind", "stream")
	broker.Leat("point", "create", "prices", "cache")
	broker.Leat("publish", "prices", "1")
	broker.Leat("channel", "declare", "mail")
	broker.Leat("publish", "mail", "1")
	findings := func() []string {
		return regexp.MustCompile(`(?m)^(queues|readers|outboxes|findings) [^;\n]*`).FindAllString(broker.Leat("status"), -1)
	}
	require.Empty(t, findings())

	broker.Leat("point", "fail", "prices", "cache", "0", "--reason", "timeout")
	broker.Leat("nack", "mail", broker.Take("mail").Receipt, "--delay", "0s")
	require.Eventually(t, func() bool { return len(findings()) == 2 }, timeout, 50*time.Millisecond)
	require.Contains(t, findings()[0], "queue mail is retrying 1 failed message, and no attempt is succeeding")
	require.Contains(t, findings()[1], "point cache of stream prices is retrying offset 0 after 1 failed attempt: timeout")
}
