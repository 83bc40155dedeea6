package queries

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
)

// ChannelName is the name of a channel, which may be deleted.
type ChannelName struct {
	ID   eventstore.ChannelID
	Name string
}

const channelNamesSQL = `-- queries.channelNames
select c.id,
       c.name
from leat.channels c
order by c.id`

func (db *database) channelNames(ctx context.Context) ([]ChannelName, error) {
	return collect(ctx, db.pool, pgx.RowToStructByPos[ChannelName], channelNamesSQL)
}

// channelNames lists the channels. Without a database it numbers them itself, because archived events have no channel
// IDs.
func (a *archivedLog) channelNames(ctx context.Context) (channels []ChannelName, err error) {
	if a.db != nil {
		return a.db.channelNames(ctx)
	}
	names, err := a.archive.ChannelNames()
	for i, name := range names {
		channels = append(channels, ChannelName{eventstore.ChannelID(i + 1), name})
	}
	return channels, err
}

// channelNames returns the names of all channels that there have been.
func (l *eventLog) channelNames(ctx context.Context) (channels []ChannelName, err error) {
	err = l.readEnd(ctx, func(db *database) error {
		channels, err = db.channelNames(ctx)
		return err
	}, func(a *archivedLog) error {
		channels, err = a.channelNames(ctx)
		return err
	})
	return channels, wrapPgError(err, "list the names of channels")
}

const channelIDsSQL = `-- queries.channelIDs
select c.id
from leat.channels c
where c.name = $1`

// channelsNamed returns the channels that have or once had the name. For "" it returns none.
func (db *database) channelsNamed(ctx context.Context, name string) ([]eventstore.ChannelID, error) {
	if name == "" {
		return nil, nil
	}
	channels, err := collect(ctx, db.pool, pgx.RowTo[eventstore.ChannelID], channelIDsSQL, name)
	if err == nil && len(channels) == 0 {
		return nil, channelNotFound(name)
	}
	return channels, err
}

// requireChannels rejects a name that no channel has ever had. With a database it looks up each name; with only an
// archive it has to list all channels.
func (l *eventLog) requireChannels(ctx context.Context, names []string) (err error) {
	var archived []ChannelName
	if l.primary == nil {
		archived, err = l.channelNames(ctx)
	}
	for _, name := range names {
		switch {
		case err != nil:
		case l.primary != nil && name != "" && checkText("", name) == nil:
			_, err = l.primary.channelsNamed(ctx, name)
		case !slices.ContainsFunc(archived, func(c ChannelName) bool { return c.Name == name }):
			err = channelNotFound(name)
		}
	}
	return err
}
