package cli

import (
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
)

// overtakenLog loses the positions up to 20 to retention, after a first page that ends at 10.
type overtakenLog struct {
	databaseMaintainer
	faults  []api.ChainFault // of the first page
	dropped bool
}

func (l *overtakenLog) VerifyLog(_ context.Context, cursor, _ string) (api.ChainPage, error) {
	switch {
	case cursor != "":
		l.dropped = true
		return api.ChainPage{}, &api.Problem{Code: domain.EventsGone, FirstPosition: 21}
	case l.dropped:
		return api.ChainPage{From: 21, To: 30, Seals: 2, Previous: "ab"}, nil
	default:
		return api.ChainPage{From: 1, To: 10, Seals: 1, Faults: l.faults, NextCursor: "next"}, nil
	}
}

func TestVerifyChainBesideRetention(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	p := printer{out: &out, errOut: &out}
	require.NoError(t, verifyChain(t.Context(), &overtakenLog{}, p, "", 10, nil))
	require.Contains(t, out.String(), "positions 21 to 30, by 2 seals")
	require.Contains(t, out.String(), "Retention dropped positions 11 to 20")

	require.ErrorIs(t, verifyChain(t.Context(), &overtakenLog{faults: []api.ChainFault{{From: 3, To: 3}}}, p, "", 10, nil), errChainBroken)
	require.ErrorContains(t, verifyChain(t.Context(), &overtakenLog{}, p, "cd", 10, &signedLogRange{To: 15}), "run the command again")
	require.ErrorIs(t, verifyChain(t.Context(), &overtakenLog{}, p, "cd", 10, &signedLogRange{To: 30}), errChainBroken)
}

type unsealedLog struct{ databaseMaintainer }

func (unsealedLog) VerifyLog(context.Context, string, string) (api.ChainPage, error) {
	return api.ChainPage{From: 1, SettledPosition: 30}, nil
}

func TestChainWithoutASealIsNotIntact(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	require.ErrorIs(t, verifyChain(t.Context(), unsealedLog{}, printer{out: &out, errOut: &out, machineReadable: true}, "", 10, nil), errUnsealed)
	require.Contains(t, out.String(), `"intact":false`)
}
