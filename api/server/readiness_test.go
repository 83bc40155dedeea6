package server

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
)

// The check of the disk writes to it, so frequent probes share one check.
func TestProbesShareACheckOfTheDisk(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		checks, full := 0, &domain.Error{Code: domain.DiskFull, Message: "full"}
		var err error
		disk := &cachedDiskCheck{check: func(context.Context) error { checks++; return err }}
		for range 10 {
			require.True(t, disk.Ready(t.Context()).OK)
		}
		require.Equal(t, 1, checks)
		err = full
		<-time.After(probeDiskInterval)
		for range 10 {
			require.Equal(t, api.Check{Name: "disk", Detail: "full"}, disk.Ready(t.Context()))
		}
		require.Equal(t, 2, checks)
		err = nil
		<-time.After(probeDiskInterval)
		require.True(t, disk.Ready(t.Context()).OK)
	})
}
