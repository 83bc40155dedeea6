package pubsub

import (
	"context"
	"log/slog"

	"github.com/ThreeDotsLabs/watermill"
)

// clientLog is a slog.Handler that passes the client's warnings, such as that of a lost ack, to Watermill's logger. They
// have the level info there, because Watermill has none for warnings.
type clientLog struct {
	logger watermill.LoggerAdapter
}

func (clientLog) Enabled(_ context.Context, level slog.Level) bool { return level >= slog.LevelWarn }

func (l clientLog) Handle(_ context.Context, record slog.Record) error {
	fields := watermill.LogFields{}
	for attr := range record.Attrs {
		fields[attr.Key] = attr.Value.Any()
	}
	l.logger.Info(record.Message, fields)
	return nil
}

func (l clientLog) WithAttrs(attrs []slog.Attr) slog.Handler {
	fields := watermill.LogFields{}
	for _, attr := range attrs {
		fields[attr.Key] = attr.Value.Any()
	}
	return clientLog{l.logger.With(fields)}
}

// WithGroup ignores the name, because Watermill's fields are flat.
func (l clientLog) WithGroup(string) slog.Handler { return l }
