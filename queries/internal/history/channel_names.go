package history

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
)

// ChannelName is the name of a channel, which may be deleted.
type ChannelName struct {
	ID   domain.ChannelID
	Name string
}

const channelNamesSQL = `-- queries.channelNames
select c.id,
       c.name
from leat.channels c
order by c.id`

func (db *Database) channelNames(ctx context.Context) ([]ChannelName, error) {
	return stmt.Collect(ctx, db.Pool, pgx.RowToStructByPos[ChannelName], channelNamesSQL)
}

// ChannelNames lists the channels. Without a database it numbers them itself, because archived events have no channel
// IDs.
func (a *Archive) ChannelNames(ctx context.Context) (channels []ChannelName, err error) {
	if a.db != nil {
		return a.db.channelNames(ctx)
	}
	names, err := a.Files.ChannelNames()
	for i, name := range names {
		channels = append(channels, ChannelName{domain.ChannelID(i + 1), name})
	}
	return channels, err
}

// ChannelNames returns the names of all channels that there have been.
func (l *Log) ChannelNames(ctx context.Context) (channels []ChannelName, err error) {
	err = l.ReadEnd(ctx, func(db *Database) error {
		channels, err = db.channelNames(ctx)
		return err
	}, func(a *Archive) error {
		channels, err = a.ChannelNames(ctx)
		return err
	})
	return channels, stmt.Wrap(err, "list the names of channels")
}

// ChannelIDsSQL finds the channels that have or once had a name.
const ChannelIDsSQL = `-- queries.channelIDs
select c.id
from leat.channels c
where c.name = $1`

// ChannelsNamed returns the channels that have or once had the name. For "" it returns none.
func (db *Database) ChannelsNamed(ctx context.Context, name string) ([]domain.ChannelID, error) {
	if name == "" {
		return nil, nil
	}
	channels, err := stmt.Collect(ctx, db.Pool, pgx.RowTo[domain.ChannelID], ChannelIDsSQL, name)
	if err == nil && len(channels) == 0 {
		return nil, request.ChannelNotFound(name)
	}
	return channels, err
}

// RequireChannels rejects a name that no channel has ever had. With a database it looks up each name; with only an
// archive it has to list all channels.
func (l *Log) RequireChannels(ctx context.Context, names []string) (err error) {
	var archived []ChannelName
	if l.primary == nil {
		archived, err = l.ChannelNames(ctx)
	}
	for _, name := range names {
		switch {
		case err != nil:
		case l.primary != nil && name != "" && request.CheckText("", name) == nil:
			_, err = l.primary.ChannelsNamed(ctx, name)
		case !slices.ContainsFunc(archived, func(c ChannelName) bool { return c.Name == name }):
			err = request.ChannelNotFound(name)
		}
	}
	return err
}
