package cli

import (
	"errors"
	"fmt"
	"time"

	"leat/api"
	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/supervise"
)

// brokerArchive returns the archive that the brokers write themselves. It is nil if there is none, or if the broker does not tell.
func (c *call) brokerArchive() *api.Archive {
	status, err := c.broker.Status(c.ctx())
	if err != nil {
		return nil
	}
	return status.Archive
}

// isBrokerArchive reports whether dir has the name of the archive that the brokers write themselves.
func (c *call) isBrokerArchive(dir string) bool {
	location, err := archive.Locate(dir)
	own := c.brokerArchive()
	return err == nil && own != nil && own.Location == location
}

// awaitBroker waits until the broker has applied an erasure to its archive. end is where the log ended when the erasure
// began, and failure is the archiver's error from before then.
func (a *archiveErasure) awaitBroker(end eventstore.Position, failure string) error {
	if err := a.awaitErasure(end, failure); err != nil {
		return fmt.Errorf("the messages are erased in the log, but not yet in the archive: %w", err)
	}
	// Check that the messages are really gone: the local directory may be a different archive with the same path as the
	// broker's.
	n, err := a.eraser.Unerased(a.ctx(), a.plan)
	if err == nil && n > 0 {
		err = fmt.Errorf("%s still has %d of the messages: if it is another archive than the broker's, give it another name, and repeat the command", a.dir, n)
	}
	return err
}

// failingTimeout is how long an erasure tolerates an archiver error that predates it, and so may be stale. It is longer
// than the archiver's retry backoff.
const failingTimeout = 3 * time.Minute

func (c *call) awaitErasure(end eventstore.Position, earlier string) error {
	defer spin("waiting for the broker to erase in the archive")()
	for began := time.Now(); supervise.Sleep(c.ctx(), 500*time.Millisecond); {
		status, err := c.broker.Status(c.ctx())
		switch own := status.Archive; {
		case err != nil:
			return err
		case own == nil:
			return errors.New("the broker has stopped archiving: repeat the command")
		case own.PendingErasures == 0, own.LastErasureEnd > 0 && own.LastErasureEnd < end:
			return nil
		case own.NeedsTakeover:
			return errNeedsTakeover(own.Location)
		case own.Failure != "" && (own.Failure != earlier || time.Since(began) > failingTimeout):
			return fmt.Errorf("%s. The broker tries again", own.Failure)
		}
	}
	return c.ctx().Err()
}
