package storage

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"time"
)

const (
	leaseObjectName    = "lock.json"
	leaseTTL           = 15 * time.Second // a lease expires this long after its last renewal
	leaseRenewInterval = 2 * time.Second
)

// Lock takes a lease on the archive, and renews it until unlock is called. The lease only prevents duplicated work.
// Correctness relies on the conditional writes of Swap.
func (b *s3Store) Lock() (unlock func() error, err error) {
	version, err := b.acquireLease()
	if err != nil {
		return nil, err
	}
	// The lease is also released after ctx has ended, so that the next writer need not wait.
	ctx, cancel := context.WithCancel(context.WithoutCancel(b.ctx))
	stop := make(chan struct{})
	ended := make(chan struct{})
	version, probed := b.checkConditionalPut(version)
	go func() {
		defer close(ended)
		b.withContext(ctx).renewLeaseLoop(version, stop)
	}()
	unlock = func() error {
		defer cancel()
		defer time.AfterFunc(leaseRenewInterval, cancel).Stop()
		close(stop)
		<-ended
		return nil
	}
	if probed != nil {
		return nil, errors.Join(probed, unlock())
	}
	return unlock, nil
}

// newLeaseJSON returns random content for the lease object, so that each write gives it a new version.
func newLeaseJSON() []byte { return fmt.Appendf(nil, "{\"lease\": %q}\n", rand.Text()) }

// acquireLease takes the archive's lease. If another writer holds it, acquireLease waits until it is released or expires, and
// returns ErrLocked if it is renewed instead.
func (b *s3Store) acquireLease() (Version, error) {
	var first Version
	for began := time.Now(); ; {
		lease := &object{bucket: b, name: leaseObjectName, size: UnknownSize}
		_, err := io.Copy(io.Discard, lease)
		_ = lease.Close()
		switch free := errors.Is(err, fs.ErrNotExist); {
		case err != nil && !free:
			return "", err
		case !free && first != "" && lease.version != first:
			return "", fmt.Errorf("%s %w", b, ErrLocked)
		case free, lease.age > leaseTTL, time.Since(began) > leaseTTL:
			version, err := b.Swap(leaseObjectName, newLeaseJSON(), lease.version)
			if errors.Is(err, ErrChanged) {
				err = fmt.Errorf("%s %w", b, ErrLocked)
			}
			return version, err
		}
		first = lease.version
		select {
		case <-b.ctx.Done():
			return "", b.ctx.Err()
		case <-time.After(leaseRenewInterval / 4):
		}
	}
}

// renewLeaseLoop renews the lease until stop, and then releases it. If either fails, the lease expires.
func (b *s3Store) renewLeaseLoop(version Version, stop <-chan struct{}) {
	for {
		select {
		case <-stop:
			if _, current, err := b.Load(leaseObjectName, ""); err == nil && current == version {
				_ = b.Remove(leaseObjectName)
			}
			return
		case <-time.After(leaseRenewInterval):
		}
		if next, err := b.Swap(leaseObjectName, newLeaseJSON(), version); err == nil {
			version = next
		} else if errors.Is(err, ErrChanged) {
			return
		}
	}
}

// checkConditionalPut checks that the server enforces conditional writes, and returns the lease's new version. It tries a
// write that must succeed, which settles how ETags are spelled, and then two that must fail: some servers accept conditions
// but ignore them.
func (b *s3Store) checkConditionalPut(lease Version) (Version, error) {
	if b.supportsConditionalPut.Load() {
		return lease, nil
	}
	renewed, err := b.Swap(leaseObjectName, newLeaseJSON(), lease)
	if errors.Is(err, ErrChanged) {
		return lease, fmt.Errorf("%s %w", b, ErrLocked)
	} else if err != nil {
		return lease, err
	}
	for _, wrong := range []Version{"", "00000000000000000000000000000000"} {
		if _, err := b.putIf(leaseObjectName, newLeaseJSON(), wrong); err == nil {
			return renewed, errors.Join(fmt.Errorf("the server of %s ignores conditional writes (If-Match and If-None-Match), "+
				"so two writers could damage the archive", b), b.Remove(leaseObjectName))
		} else if !errors.Is(err, ErrChanged) {
			return renewed, err
		}
	}
	b.supportsConditionalPut.Store(true)
	return renewed, nil
}
