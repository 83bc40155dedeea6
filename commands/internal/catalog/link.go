package catalog

import (
	"context"
	"time"

	"leat/commands/internal/check"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// Link sends copies of messages from one channel to another.
type Link struct {
	ID         domain.LinkID
	Source     string
	Target     string
	Match      spec.Match
	RewriteKey *string // routing key of the copies; nil: the copies keep the key of the message
	Enabled    bool
	DeclaredAt time.Time
}

// LinkPatch changes settings of a link. A nil field changes nothing.
type LinkPatch struct {
	RewriteKey *string
	KeepKey    bool // remove RewriteKey, so that copies keep their key; not together with a new RewriteKey
	Enabled    *bool
}

// linkColumns is the SELECT list for a link row aliased as l, in the order in which linkScanTargets scans it.
const linkColumns = `l.id, leat_core.current_name(l.source_id), leat_core.current_name(l.target_id),
    l.match, l.pattern, l.headers, coalesce(l.header_mode, ''), l.rewrite_key, l.enabled, l.declared_at`

func linkScanTargets(l *Link) []any {
	return []any{
		&l.ID, &l.Source, &l.Target, &l.Match.Type, &l.Match.Pattern, &l.Match.Headers, &l.Match.Mode,
		&l.RewriteKey, &l.Enabled, &l.DeclaredAt,
	}
}

// DeclareLink makes a link, or finds it with the same settings. Two links are the same if their channels and their
// matches are the same. If RewriteKey or Enabled differs, the error is link_conflict.
//
// A link that leads back to its source is refused as link_cycle. One that leads from a standard queue, or from dead
// letters, to a FIFO queue is refused as order_lost. The error names the path. Disabled links count too.
func (d Declarations) DeclareLink(ctx context.Context, actor string, s spec.LinkSpec) (l Link, created bool, err error) {
	r, err := firstResult(d.Change(ctx, actor, DeclareLink{Spec: s}))
	return r.Link, r.Created, err
}

// DeclareLink is a Change that declares a link, like Declarations.DeclareLink.
type DeclareLink struct {
	Spec spec.LinkSpec
	// If these are not 0, the names must still belong to these channels, or the error is channel_not_found.
	SourceID, TargetID domain.ChannelID
	// With MustExist, a link that would be new is not made, and the error is channel_not_found too.
	MustExist bool
}

// encode converts the declaration to a request for the database, and checks only that the values are well-formed. The
// remaining checks depend on the source exchange, so leat_core.change_link makes them.
func (c DeclareLink) encode(f *check.Faults) changeRequest {
	s := c.Spec
	if string(s.Match.Headers) == "null" {
		s.Match.Headers = nil
	}
	f.Name("source", s.Source)
	f.Name("target", s.Target)
	f.Text(-1, "match.type", s.Match.Type, check.MaxLabel)
	f.Text(-1, "match.mode", s.Match.Mode, check.MaxLabel)
	if s.Match.Pattern != nil {
		f.Key(-1, "match.pattern", *s.Match.Pattern)
	}
	if s.RewriteKey != nil {
		f.Key(-1, "rewriteKey", *s.RewriteKey)
	}
	switch err := check.Headers(s.Match.Headers); {
	case len(s.Match.Headers) > check.MaxHeaders:
		f.Add(domain.HeadersTooLarge, -1, "match.headers", "is larger than %d bytes", check.MaxHeaders)
	case err != nil:
		f.Invalid(-1, "match.headers", "%v", err)
	}
	return changeRequest{
		"op": "declare_link", "source": s.Source, "target": s.Target, "source_id": nullIfZero(c.SourceID), "target_id": nullIfZero(c.TargetID),
		"match": nullIfZero(s.Match.Type), "pattern": s.Match.Pattern, "headers": rawJSONOrNull(s.Match.Headers),
		"header_mode": nullIfZero(s.Match.Mode), "rewrite_key": s.RewriteKey, "enabled": s.Enabled, "must_exist": c.MustExist,
	}
}

// AlterLink enables or disables a link, or changes its RewriteKey.
func (d Declarations) AlterLink(ctx context.Context, actor string, id domain.LinkID, patch LinkPatch) (l Link, err error) {
	r, err := firstResult(d.Change(ctx, actor, AlterLink{id, patch}))
	return r.Link, err
}

// AlterLink is a Change that alters a link, like Declarations.AlterLink.
type AlterLink struct {
	ID    domain.LinkID
	Patch LinkPatch
}

func (c AlterLink) encode(f *check.Faults) changeRequest {
	patch := c.Patch
	columns := changeRequest{}
	if patch.RewriteKey != nil {
		f.Key(-1, "rewriteKey", *patch.RewriteKey)
		if patch.KeepKey {
			f.Invalid(-1, "rewriteKey", "cannot be set and taken away at once")
		}
	}
	if patch.RewriteKey != nil || patch.KeepKey {
		columns["rewrite_key"] = patch.RewriteKey
	}
	if patch.Enabled != nil {
		columns["enabled"] = patch.Enabled
	}
	return changeRequest{"op": "alter_link", "id": c.ID, "patch": columns}
}

// DeleteLink is a Change that deletes a link, like Declarations.DeleteLink.
type DeleteLink struct {
	ID domain.LinkID
}

func (c DeleteLink) encode(*check.Faults) changeRequest {
	return changeRequest{"op": "delete_link", "id": c.ID}
}

// DeleteLink deletes a link. Copies that it made stay where they are.
func (d Declarations) DeleteLink(ctx context.Context, actor string, id domain.LinkID) error {
	_, err := d.Change(ctx, actor, DeleteLink{id})
	return err
}
