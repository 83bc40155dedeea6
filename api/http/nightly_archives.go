package httpapi

import (
	"net/http"
	"regexp"
	"strings"

	"leat/api"
	"leat/eventstore"
)

func nightlyArchiveOf(a eventstore.NightlyArchive) api.NightlyArchive {
	return api.NightlyArchive{
		ID: a.ID, Location: a.Location, From: a.From, To: a.To, RanAt: a.RanAt.UTC(), PendingErasures: a.Erasures, HoldingSeconds: api.SecondsOf(a.Holding),
	}
}

var archiveIDPattern = regexp.MustCompile(`^[a-z0-9]{1,64}$`)

func archiveID(c *call) (string, error) {
	id := c.pathParam("archive")
	if !archiveIDPattern.MatchString(id) {
		return "", invalidFieldError("archive", "must be the id of an archive: up to 64 lowercase letters and digits")
	}
	return id, nil
}

var reportNightlyArchiveDoc = operation{
	id: "reportNightlyArchive", summary: "Make retention wait for a nightly archive; leat archive does this",
	description: "Retention keeps all events after the archive's last position. The request is idempotent.",
	bodies:      jsonBody[api.NightlyArchiveReport](),
	responses:   []responseSpec{{status: http.StatusNoContent, doc: "Retention waits for the archive."}},
}

func (s *server) reportNightlyArchive(c *call) error {
	var r api.NightlyArchiveReport
	id, err := archiveID(c)
	if err == nil {
		err = c.decodeBody(&r)
	}
	switch {
	case err != nil:
		return err
	case r.Location == "" || len(r.Location) > 4096 || strings.ContainsRune(r.Location, 0):
		return invalidFieldError("location", "must have 1 to 4096 bytes, without NUL")
	case r.From < 1 || r.To < r.From:
		return invalidFieldError("to", "must not be less than from, nor from less than 1")
	}
	if err := s.Log.Store.ReportNightlyArchive(c.ctx(), eventstore.NightlyArchive{ID: id, Location: r.Location, From: r.From, To: r.To}); err != nil {
		return err
	}
	c.w.WriteHeader(http.StatusNoContent)
	return nil
}

var advanceNightlyErasuresDoc = operation{
	id: "advanceNightlyErasures", summary: "Get and finish the erasures that a nightly archive lacks; leat archive does this",
	bodies:    optionalJSONBody[api.NightlyErasuresRequest](),
	responses: okResponses[api.NightlyErasures]("The erasures that remain, with their selections. An unknown archive has none."),
}

func (s *server) advanceNightlyErasures(c *call) error {
	var r api.NightlyErasuresRequest
	id, err := archiveID(c)
	if err == nil {
		err = c.decodeBodyUpTo(maxEraseBodyBytes, &r)
	}
	if err != nil {
		return err
	}
	progress := make([]eventstore.ErasureProgress, len(r.Progress))
	for i, p := range r.Progress {
		progress[i] = eventstore.ErasureProgress(p)
	}
	pending, err := s.Log.Store.AdvanceNightlyErasures(c.ctx(), id, progress)
	if err != nil {
		return err
	}
	result := api.NightlyErasures{Erasures: make([]api.NightlyErasure, len(pending))}
	for i, e := range pending {
		e.DueAt = e.DueAt.UTC()
		result.Erasures[i] = api.NightlyErasure(e)
	}
	return c.respond(http.StatusOK, result)
}

var forgetNightlyArchiveDoc = operation{
	id: "forgetNightlyArchive", summary: "Give up a nightly archive",
	description: "Retention no longer waits for it, and its pending erasures are deleted without being applied. GET /v1/status lists the ids.",
	responses:   okResponses[api.NightlyArchive]("The last state of the archive."),
}

func (s *server) forgetNightlyArchive(c *call) error {
	id, err := archiveID(c)
	if err != nil {
		return err
	}
	a, err := s.Log.Store.ForgetNightlyArchive(c.ctx(), id)
	if err != nil {
		return err
	}
	s.Logger.Warn("a nightly archive was given up", "archive", a.Location, "erasures", a.Erasures, "actor", c.actor)
	return c.respond(http.StatusOK, nightlyArchiveOf(a))
}
