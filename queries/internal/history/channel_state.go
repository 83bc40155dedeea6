package history

import (
	"context"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/queries/internal/record"
	"leat/queries/internal/stmt"
)

// channelState is the part of the catalog that bears on the state of a channel's messages.
type channelState struct {
	id                domain.ChannelID
	epoch             domain.Position
	exchange, deleted bool
	firstOffset       domain.Offset
}

const selectChannelStateSQL = `
select c.id,
       c.epoch,
       c.kind = 'exchange',
       c.deleted_at is not null,
       coalesce((select s.first_offset from leat.streams s where s.channel_id = c.id), 0)
from leat.channels c`

const messageChannelsSQL = `-- queries.messageChannels` + selectChannelStateSQL + `
where c.id = any ($1)`

func scanChannelState(row pgx.CollectableRow) (c channelState, err error) {
	err = row.Scan(&c.id, &c.epoch, &c.exchange, &c.deleted, &c.firstOffset)
	return c, err
}

func (c *channelState) fill(b *record.Creation) {
	b.ChannelID = c.id
	b.Exchange = c.exchange
	b.Deleted = c.deleted
	b.Trimmed = b.Offset != nil && *b.Offset < c.firstOffset
}

// namedChannel says which channel had a name, from its epoch until at least some position.
type namedChannel struct {
	channelState
	until domain.Position
}

const archivedMessageChannelSQL = `-- queries.archivedMessageChannel` + selectChannelStateSQL + `
where c.name = $1
  and c.epoch <= $2
order by c.epoch desc, c.id desc
limit 1`

// channelAt returns the channel that had a name at a position. Its ID is 0 if the catalog no longer has it.
func (a *Archive) channelAt(ctx context.Context, name string, p domain.Position) (channelState, error) {
	if c, known := a.channels[name]; known && c.epoch <= p && p <= c.until {
		return c.channelState, nil
	}
	found, err := stmt.Collect(ctx, a.db.Pool, scanChannelState, archivedMessageChannelSQL, name, p)
	if err != nil {
		return channelState{}, err
	}
	c := namedChannel{until: p}
	if len(found) > 0 {
		c.channelState = found[0]
		if !c.deleted {
			c.until = Infinity
		}
	}
	if a.channels == nil {
		a.channels = map[string]namedChannel{}
	}
	a.channels[name] = c
	return c.channelState, nil
}
