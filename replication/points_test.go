package replication_test

import (
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
)

func TestDeclarePoint(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.publish(10)
	l.trim(3)
	now := time.Now()
	for point, c := range map[string]struct {
		start domain.Start
		next  domain.Offset
	}{
		"default":  {domain.Start{}, 10},
		"latest":   {latest, 10},
		"earliest": {earliest, 3},
		"first":    {at(3), 3},
		"end":      {at(10), 10},
		"epoch":    {domain.Start{Kind: domain.StartOffset, Offset: 5, Epoch: l.epoch()}, 5},
		"old":      {domain.Start{Kind: domain.StartTime, Time: now.Add(-time.Hour)}, 3},
		"young":    {domain.Start{Kind: domain.StartTime, Time: now}, 10},
	} {
		l.declare(point, c.start)
		require.Equal(t, []domain.Offset{c.next}, l.positions(point), point)
		created, err := l.Declare(ctx, "test", "s", point, 1, latest)
		require.NoError(t, err)
		require.False(t, created)
		require.Equal(t, []domain.Offset{c.next}, l.positions(point), "it stays where it is")
	}
	_, err := l.Declare(ctx, "test", "s", "latest", 2, latest)
	require.Equal(t, "partitions", refusal(t, domain.PointConflict, err).Field)
	require.Contains(t, l.events(), `point.created {"next": 3, "point": "earliest", "floatsAt": 3, "partitions": 1}`)
	require.Len(t, l.events(), 8, "the same again is no event")
}

func TestDeclarePointByTime(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	begin := time.Now().Add(-time.Hour).Truncate(time.Second)
	for i := range 50 {
		l.publishAt(1+i%3, begin.Add(time.Duration(i)*time.Second))
	}
	published := domain.Offset(0)
	for i := range 50 {
		for _, early := range []time.Duration{0, time.Millisecond} {
			start := domain.Start{Kind: domain.StartTime, Time: begin.Add(time.Duration(i)*time.Second - early)}
			require.NoError(t, errors.Join(ignore(l.Declare(ctx, "", "s", "p", 0, latest)), l.Reset(ctx, "", "s", "p", start)))
			require.Equal(t, []domain.Offset{published}, l.positions("p"), "second %d", i)
		}
		published += domain.Offset(1 + i%3)
	}
}

func ignore(_ bool, err error) error { return err }

func TestDeclarePointAtOnce(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	var group sync.WaitGroup
	made := make(chan bool, 20)
	for range cap(made) {
		group.Go(func() {
			created, err := l.Declare(ctx, "test", "s", "p", 4, latest)
			if err == nil {
				made <- created
			}
		})
	}
	group.Wait()
	close(made)
	total, created := 0, 0
	for c := range made {
		total++
		if c {
			created++
		}
	}
	require.Equal(t, 20, total)
	require.Equal(t, 1, created)
	require.Len(t, l.events(), 1)
	require.Len(t, l.positions("p"), 4)
}

func TestPointsRefuse(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.publish(10)
	l.trim(3)
	l.declare("p", earliest)
	_, err := l.pool.Exec(ctx, `select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test')`)
	require.NoError(t, err)
	declare := func(stream, point string, partitions int, start domain.Start) error {
		return ignore(l.Declare(ctx, "test", stream, point, partitions, start))
	}
	here := domain.StreamPosition{Epoch: l.epoch()}
	other := domain.Start{Kind: domain.StartOffset, Offset: 5, Epoch: here.Epoch + 1}
	for name, c := range map[string]struct {
		err    error
		code   domain.Code
		resume domain.Offset // expected resume offset; -1 means none
	}{
		"no stream":       {declare("none", "x", 0, latest), domain.ChannelNotFound, -1},
		"bad stream":      {declare("\x00", "x", 0, latest), domain.ChannelNotFound, -1},
		"a queue":         {declare("q", "x", 0, latest), domain.ChannelNotFound, -1},
		"bad name":        {declare("s", "a ", 0, latest), domain.InvalidField, -1},
		"no name":         {declare("s", "", 0, latest), domain.InvalidField, -1},
		"many partitions": {declare("s", "x", 65, latest), domain.InvalidField, -1},
		"less than none":  {declare("s", "x", -1, latest), domain.InvalidField, -1},
		"negative offset": {declare("s", "x", 0, at(-1)), domain.InvalidField, -1},
		"gone":            {declare("s", "x", 0, at(2)), domain.OffsetGone, 3},
		"ahead":           {declare("s", "x", 0, at(11)), domain.OffsetAhead, 10},
		"epoch":           {declare("s", "x", 0, other), domain.EpochChanged, 3},
		"epoch, it is":    {declare("s", "p", 0, other), domain.EpochChanged, 3},
		"bad start":       {declare("s", "x", 0, domain.Start{Kind: 9}), domain.InvalidField, -1},
		"bad time":        {declare("s", "x", 0, domain.Start{Kind: domain.StartTime, Time: time.Unix(1<<40, 0)}), domain.InvalidField, -1},
		"reset gone":      {l.Reset(ctx, "", "s", "p", at(2)), domain.OffsetGone, 3},
		"reset ahead":     {l.Reset(ctx, "", "s", "p", at(1<<62)), domain.OffsetAhead, 10},
		"reset epoch":     {l.Reset(ctx, "", "s", "p", other), domain.EpochChanged, 3},
		"reset none":      {l.Reset(ctx, "", "s", "x", latest), domain.PointNotFound, -1},
		"delete none":     {l.Delete(ctx, "", "s", "x"), domain.PointNotFound, -1},
		"commit none":     {l.Commit(ctx, "", "s", "x", none, here), domain.PointNotFound, -1},
		"commit below":    {l.commit(-1), domain.InvalidField, -1},
		"commit behind":   {l.commit(1), domain.CommitBehind, 3},
		"commit ahead":    {l.commit(10), domain.OffsetAhead, 10},
		"commit far":      {l.commit(1<<63 - 1), domain.OffsetAhead, 10},
		"commit epoch":    {l.Commit(ctx, "", "s", "p", none, domain.StreamPosition{Epoch: 1 << 40, Offset: 4}), domain.EpochChanged, 3},
		"actor":           {ignore(l.Declare(ctx, "\x00", "s", "x", 0, latest)), domain.InvalidField, -1},
	} {
		e := refusal(t, c.code, c.err)
		if c.resume < 0 {
			require.Nil(t, e.Resume, name)
		} else {
			require.Equal(t, &domain.StreamPosition{Epoch: here.Epoch, Offset: c.resume}, e.Resume, name)
		}
	}
	require.Len(t, l.events(), 1, "what is refused is no event")
}
