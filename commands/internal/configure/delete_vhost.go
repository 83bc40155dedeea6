package configure

import (
	"context"
	"maps"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/catalog"
	"leat/commands/rabbitmq"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// deleteBatchSize is how many channels DeleteVHost deletes per transaction, to limit the number of locks.
const deleteBatchSize = 100

// DeleteVHost deletes the channels explicitly assigned to a virtual host and, in the last transaction, its permissions
// and policies. It uses only the request's Reader and Actor.
func DeleteVHost(ctx context.Context, d catalog.Declarations, how Request, vhost string) (err error) {
	for round, done := 0, false; !done && err == nil; round++ {
		err = catalog.Together(ctx, d, func(tx pgx.Tx, d catalog.Declarations) error {
			stored, err := how.Reader.CatalogTx(ctx, tx)
			if err != nil {
				return err
			}
			changes, err := vhostDeleteChanges(stored.Configuration, vhost)
			if err != nil {
				return err
			}
			done = len(changes) <= deleteBatchSize
			if len(changes) > 0 {
				_, err = d.Change(ctx, how.Actor, changes[:min(len(changes), deleteBatchSize)]...)
			} else if round == 0 && vhost != "/" {
				err = domain.NewError(domain.NotFound, "There is no virtual host %.300q.", vhost)
			}
			return err
		})
	}
	return err
}

// vhostDeleteChanges returns the changes that delete a virtual host. It fails if a channel belongs to the host only implicitly,
// because that channel would become visible to the users of another host.
func vhostDeleteChanges(c spec.Configuration, vhost string) (changes []catalog.Change, err error) {
	for name, s := range c.Channels {
		if vhostOf(s) == vhost {
			changes = append(changes, catalog.DeleteChannel{Name: name, Force: true})
		} else if vhostOf(s) == "" && vhost != "/" && rabbitmq.Home(name, maps.Keys(c.VHosts)) == vhost {
			return nil, domain.NewError(domain.ChannelInUse,
				"The channel %s falls under this virtual host, but was not declared in it: delete it first, or set its amqp.vhost.", name)
		}
	}
	if _, declared := c.VHosts[vhost]; declared {
		changes = append(changes, catalog.DeleteVHost(vhost))
	}
	return changes, nil
}
