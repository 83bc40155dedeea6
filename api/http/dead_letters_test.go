package httpapi_test

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
)

// makeDead publishes n messages with a key to q, and makes them dead letters.
func (s site) makeDead(key string, n int) []domain.MessageID {
	s.t.Helper()
	var ids []domain.MessageID
	for range n {
		ids = append(ids, s.publish("q", `{"routingKey":"`+key+`","payload":1}`))
	}
	deliveries := s.poll("q", n)
	s.must(http.StatusOK, http.MethodPost, "/v1/queues/q/nack", `{"action":"deadLetter","receipts":`+receipts(deliveries...)+`}`)
	return ids
}

func (s site) recover(body string) api.RecoverResult {
	s.t.Helper()
	return read[api.RecoverResult](s.must(http.StatusOK, http.MethodPost, "/v1/queues/q/dead-letters/recover", body))
}

// A nack accepts a stack trace of any length, also with a NUL character, and the message
// becomes a dead letter.
func TestNackWithAStackTrace(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{}`)
	s.publish("q", `{"payload":1}`)
	trace := `panic\u0000` + strings.Repeat(`\n\tat Orders.take(Orders.java:17)`, 4000)
	s.must(http.StatusOK, http.MethodPost, "/v1/queues/q/nack",
		`{"action":"deadLetter","reason":"`+trace+`","receipts":`+receipts(s.poll("q", 1)...)+`}`)
	dead := read[api.DeadLetterPage](s.must(http.StatusOK, http.MethodGet, "/v1/queues/q/dead-letters", ""))
	require.Len(t, dead.DeadLetters, 1)
	require.Regexp(t, `(?s)^panic\x{FFFD}\n\tat .*… \(cut from \d+ bytes\)$`, dead.DeadLetters[0].Detail)
}

func TestRecoverDeadLetters(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{}`)
	s.declare("other", `{}`)
	ids := s.makeDead("k", 6)

	res := s.recover(fmt.Sprintf(`{"ids":[%d,%d,999999]}`, ids[0], ids[0]))
	require.EqualValues(t, 1, res.Recovered)
	require.Equal(t, domain.MessageNotFound, res.Failed[0].Code)
	require.EqualValues(t, 999999, res.Failed[0].ID)
	require.NotZero(t, res.Position)
	require.Equal(t, domain.MessageNotDead, s.recover(fmt.Sprintf(`{"ids":[%d]}`, ids[0])).Failed[0].Code)

	require.Zero(t, s.recover(`{"filter":{"reason":"expired"}}`).Recovered)
	require.Zero(t, s.recover(`{"filter":{"diedBefore":"2020-01-01T00:00:00Z"}}`).Recovered)
	require.EqualValues(t, 1, s.recover(fmt.Sprintf(`{"filter":{"fromId":%d,"toId":%d}}`, ids[1], ids[1])).Recovered)
	require.EqualValues(t, 1, s.recover(fmt.Sprintf(`{"ids":[%d],"to":"other"}`, ids[2])).Recovered)

	// With NDJSON in Accept, each step is a line.
	r := s.must(http.StatusOK, http.MethodPost, "/v1/queues/q/dead-letters/recover", `{"all":true,"ttl":"1h"}`,
		header{"Accept": "application/x-ndjson"})
	lines := strings.Split(strings.TrimSpace(string(r.body)), "\n")
	require.Len(t, lines, 2)
	require.Contains(t, lines[1], `"recovered":3`)
	require.Zero(t, s.recover(`{"all":true}`).Recovered)
	s.poll("q", 5)
	s.poll("other", 1)
}

func TestPurgeDeadLetters(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{}`)
	ids := s.makeDead("k", 3)
	purge := func(body string) api.PurgeDeadLettersResult {
		return read[api.PurgeDeadLettersResult](s.must(http.StatusOK, http.MethodPost, "/v1/queues/q/dead-letters/purge", body))
	}
	require.EqualValues(t, 1, purge(fmt.Sprintf(`{"ids":[%d]}`, ids[1])).Purged)
	require.EqualValues(t, 2, purge(`{"filter":{"routingKey":"k"}}`).Purged)
	require.Zero(t, purge(`{"all":true}`).Purged)
}

func TestDeadLettersByTime(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{}`)
	s.makeDead("k", 2)
	list := func(query string) int {
		return len(read[api.DeadLetterPage](s.must(http.StatusOK, http.MethodGet, "/v1/queues/q/dead-letters?"+query, "")).DeadLetters)
	}
	now := time.Now().UTC()
	past, future := now.Add(-time.Hour).Format(time.RFC3339), now.Add(time.Hour).Format(time.RFC3339)
	require.Equal(t, 2, list("diedAfter="+past+"&diedBefore="+future))
	require.Zero(t, list("diedAfter="+future))
	require.Zero(t, list("diedBefore="+past))
	require.Zero(t, list("reason=circuit_open"))
}

// Dead letters of all queues are grouped by what went wrong. The fields of a group select exactly its messages, for a
// list and for a recovery.
func TestDeadLetterGroups(t *testing.T) {
	t.Parallel()
	admin := setupUsers(t)
	fail := func(queue string, n int, key, why string) {
		for range n {
			admin.publish(queue, `{"routingKey":"`+key+`","payload":1}`)
		}
		admin.must(http.StatusOK, http.MethodPost, "/v1/queues/"+queue+"/nack", `{"action":"deadLetter",`+why+`"receipts":`+receipts(admin.poll(queue, n)...)+`}`)
	}
	for _, queue := range []string{"bills", "mails"} {
		admin.declare(queue, `{}`)
	}
	fail("bills", 4, "ada", `"reason":"card declined","errorClass":"card",`)
	fail("bills", 2, "bob", `"reason":"card declined","errorClass":"card",`)
	fail("bills", 3, "ada", `"reason":"card declined",`)
	fail("bills", 2, "ada", ``)
	fail("mails", 1, "ada", `"reason":"card declined","errorClass":"card",`)

	groups := func(s site, query string) (list []string) {
		found := read[api.DeadLetterGroups](s.must(http.StatusOK, http.MethodGet, "/v1/dead-letters?"+query, ""))
		require.True(t, found.Complete)
		all := int64(0)
		for _, g := range found.Groups {
			text := fmt.Sprintf("%s %d %s %q %q", g.Channel, g.Messages, g.Reason, g.Detail, g.ErrorClass)
			if g.RoutingKey != nil {
				text += " " + *g.RoutingKey
			}
			list, all = append(list, text), all+g.Messages
			require.NotZero(t, g.LastMessageID)
			require.False(t, g.FirstAt.After(g.LastAt))
		}
		require.True(t, all == found.Messages || strings.Contains(query, "limit"))
		return list
	}
	require.Equal(t, []string{
		`bills 6 rejected "card declined" "card"`, `bills 3 rejected "card declined" ""`, `bills 2 rejected "" ""`, `mails 1 rejected "card declined" "card"`,
	}, groups(admin, ""))
	require.Equal(t, []string{`bills 4 rejected "card declined" "card" ada`, `bills 2 rejected "card declined" "card" bob`, `mails 1 rejected "card declined" "card" ada`},
		groups(admin, "by=routingKey&errorClass=card"))
	require.Equal(t, []string{`bills 2 rejected "" ""`}, groups(admin, "channel=bills&detail=&errorClass="))
	require.Equal(t, []string{`bills 6 rejected "card declined" "card"`}, groups(admin, "limit=1"))

	admin.requireSameGroupsInPages("by=routingKey")

	mails := admin.user("mails", "application", may("mails", "recover"))
	require.Len(t, groups(mails, ""), 1)
	mails.must(http.StatusForbidden, http.MethodGet, "/v1/dead-letters?channel=bills", "")

	list := read[api.DeadLetterPage](admin.must(http.StatusOK, http.MethodGet, "/v1/queues/bills/dead-letters?detail=card+declined&errorClass=", ""))
	require.Len(t, list.DeadLetters, 3)
	recovered := admin.must(http.StatusOK, http.MethodPost, "/v1/queues/bills/dead-letters/recover", `{"filter":{"detail":"card declined","errorClass":""}}`)
	require.EqualValues(t, 3, read[api.RecoverResult](recovered).Recovered)
	purged := admin.must(http.StatusOK, http.MethodPost, "/v1/queues/bills/dead-letters/purge", `{"filter":{"errorClass":"card","routingKey":"bob"}}`)
	require.EqualValues(t, 2, read[api.PurgeDeadLettersResult](purged).Purged)
	require.Equal(t, []string{`bills 4 rejected "card declined" "card"`, `bills 2 rejected "" ""`}, groups(admin, "channel=bills"))

	for query, field := range map[string]string{"by=x": "by", "reason=bad": "reason", "detail=%00": "detail", "limit=0": "limit", "diedAfter=x": "diedAfter", "cursor=x": "cursor"} {
		require.Equal(t, field, admin.must(http.StatusUnprocessableEntity, http.MethodGet, "/v1/dead-letters?"+query, "").problem().Errors[0].Field)
	}
	require.Equal(t, domain.ChannelNotFound, admin.must(http.StatusNotFound, http.MethodGet, "/v1/dead-letters?channel=no", "").problem().Code)
}

// requireSameGroupsInPages checks that small pages have the groups of one large page, in its order, and each of them the total.
func (s site) requireSameGroupsInPages(query string) {
	s.t.Helper()
	get := func(paging string) api.DeadLetterGroups {
		return read[api.DeadLetterGroups](s.must(http.StatusOK, http.MethodGet, "/v1/dead-letters?"+query+paging, ""))
	}
	all := get("")
	require.Greater(s.t, len(all.Groups), 3)
	for _, limit := range []string{"&limit=1", "&limit=3"} {
		page := get(limit)
		groups := page.Groups
		for page.NextCursor != "" {
			require.NotEmpty(s.t, page.Omitted)
			page = get(limit + "&cursor=" + page.NextCursor)
			require.Equal(s.t, all.Messages, page.Messages)
			groups = append(groups, page.Groups...)
		}
		require.Empty(s.t, page.Omitted)
		require.Equal(s.t, all.Groups, groups, limit)
	}
}

// Failure reasons that differ only in embedded values form one group of dead letters, and the group's text works as a
// filter for them.
func TestDeadLetterGroupsIgnoreValues(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("mails", `{}`)
	want := map[string][]string{
		`no mailbox <*>.`:                    {`no mailbox <ann.lee+x@example.org>.`, `no mailbox <jörg@mail.example.com>.`},
		`can't parse "*": row * isn't '*'`:   {`can't parse "a \"b\"": row 1 isn't 'x y'`, `can't parse "": row 22 isn't 'z'`},
		"no column `*`":                      {"no column `name`", "no column `age`"},
		`“*” is no UUID, nor is »*«`:         {`“abc” is no UUID, nor is »x y«`, `“” is no UUID, nor is »z«`},
		`{"error":"*", "code": *}`:           {`{"error":"timeout", "code": 4}`, `{"error":"denied", "code": 5}`},
		`the user's card isn't valid`:        {`the user's card isn't valid`},
		`the user's address isn't valid`:     {`the user's address isn't valid`},
		`one of its kind: "ann@example.org"`: {`one of its kind: "ann@example.org"`},
	}
	for _, reasons := range want {
		for _, reason := range reasons {
			s.publish("mails", `{"payload":1}`)
			s.must(http.StatusOK, http.MethodPost, "/v1/queues/mails/nack",
				fmt.Sprintf(`{"action":"deadLetter","reason":%q,"receipts":%s}`, reason, receipts(s.poll("mails", 1)...)))
		}
	}
	selected := func(detail string) (reasons []string) {
		path := "/v1/queues/mails/dead-letters?detail=" + url.QueryEscape(detail)
		for _, m := range read[api.DeadLetterPage](s.must(http.StatusOK, http.MethodGet, path, "")).DeadLetters {
			reasons = append(reasons, m.Detail)
		}
		return reasons
	}
	got := map[string][]string{}
	for _, g := range read[api.DeadLetterGroups](s.must(http.StatusOK, http.MethodGet, "/v1/dead-letters", "")).Groups {
		got[g.Detail] = selected(g.Detail)
		require.Len(t, got[g.Detail], int(g.Messages), g.Detail)
	}
	require.Equal(t, want, got)
	require.Len(t, selected(`can't parse "": row * isn't 'z'`), 1, "a filter may keep the quoted values")
}

// Values that repeat divide a group into causes. Each cause's text selects exactly its messages, and each message leads to it.
func TestDeadLetterCauses(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{}`)
	want := map[string][]string{
		`HTTP 503 from /orders/*`:                    {`HTTP 503 from /orders/1`, `HTTP 503 from /orders/410`, `HTTP 503 from /orders/3`},
		`HTTP 410 from /orders/*`:                    {`HTTP 410 from /orders/503`},
		`HTTP 503 from /orders/5 and beyond`:         {`HTTP 503 from /orders/5 and beyond`},
		`{"error":"timeout", "order": *}`:            {`{"error":"timeout", "order": 1}`, `{"error":"timeout", "order": 2}`},
		`{"error":"denied", "order": *}`:             {`{"error":"denied", "order": 3}`, `{"error":"denied", "order": 4}`},
		`user "<*any>" in "eu"`:                      {`user "ann" in "eu"`, `user "7" in "eu"`},
		`550 for <*any>. At 9:<*any>, 5% of C:\_`:    {`550 for a.b@c.org. At 9:01, 5% of C:\_`, `550 for d@c.org. At 9:02, 5% of C:\_`},
		`452 for <*any>. At 9:<*any>, 5% of C:\_`:    {`452 for e@c.org. At 9:01, 5% of C:\_`, `452 for f@c.org. At 9:02, 5% of C:\_`},
		`select <*any> of job <*any> ended with 137`: {`select * of job 1 ended with 137`, `select * of job 0b7e6f0a-1c2d-4e5f-8a9b-0c1d2e3f4a5b ended with 137`},
	}
	causeOf := map[domain.MessageID]string{}
	for cause, reasons := range want {
		for _, reason := range reasons {
			causeOf[s.publish("q", `{"payload":1}`)] = cause
			s.must(200, "POST", "/v1/queues/q/nack", fmt.Sprintf(`{"action":"deadLetter","reason":%q,"receipts":%s}`, reason, receipts(s.poll("q", 1)...)))
		}
	}
	groups := func(query string) []api.DeadLetterGroup {
		return read[api.DeadLetterGroups](s.must(200, "GET", "/v1/dead-letters?"+query, "")).Groups
	}
	selected := func(detail string) (reasons []string) {
		for _, m := range read[api.DeadLetterPage](s.must(200, "GET", "/v1/queues/q/dead-letters?detail="+url.QueryEscape(detail), "")).DeadLetters {
			reasons = append(reasons, m.Detail)
		}
		return reasons
	}
	got := map[string][]string{}
	for _, g := range groups("by=cause") {
		got[g.Detail] = selected(g.Detail)
		require.Len(t, got[g.Detail], int(g.Messages), g.Detail)
	}
	require.Equal(t, want, got)
	s.requireSameGroupsInPages("by=cause")
	for id, cause := range causeOf {
		found := groups("by=cause&like=" + id.String())
		require.Len(t, found, 1)
		require.Equal(t, cause, found[0].Detail)
	}
	s.must(409, "GET", "/v1/dead-letters?like="+s.publish("q", `{"payload":1}`).String(), "")

	require.Len(t, groups(""), 6)
	require.Len(t, selected(`HTTP * from /orders/*`), 4)
	require.Equal(t, []string{`user "7" in "eu"`}, selected(`user "*" in "eu"`), "beside a quoted value, a single * is only an id")
	for _, exact := range []string{`HTTP 503 from /orders/**0`, `HTTP 503 from /orders/*0`, `HTTP 503 from /*`, `user "**" in "eu"`} {
		require.Empty(t, selected(exact), "a * stands for a whole id, so a masked card number stays exact")
	}
	purged := s.must(200, "POST", "/v1/queues/q/dead-letters/purge", `{"filter":{"detail":"HTTP 410 from /orders/*"}}`)
	require.EqualValues(t, 1, read[api.PurgeDeadLettersResult](purged).Purged)
}

func TestRecoverRefusals(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{}`)
	many := strings.Repeat("7,", 1000) + "7"
	for _, verb := range []string{"recover", "purge"} {
		for body, want := range map[string]struct {
			code  domain.Code
			field string
		}{
			`{}`:                             {domain.InvalidRequest, ""},
			`{"all":true,"ids":[1]}`:         {domain.InvalidRequest, ""},
			`{"all":false}`:                  {domain.InvalidRequest, ""},
			`{"ids":[]}`:                     {domain.BatchEmpty, ""},
			`{"ids":[` + many + `]}`:         {domain.BatchTooLarge, ""},
			`{"ids":["1"]}`:                  {domain.InvalidField, "ids"},
			`{"ids":[0]}`:                    {domain.InvalidField, "ids"},
			`{"ids":[1.5]}`:                  {domain.InvalidField, "ids"},
			`{"ids":[9223372036854775808]}`:  {domain.InvalidField, "ids"},
			`{"filter":{}}`:                  {domain.InvalidField, "filter"},
			`{"filter":{"reason":"bad"}}`:    {domain.InvalidField, "filter.reason"},
			`{"filter":{"reason":""}}`:       {domain.InvalidField, "filter.reason"},
			`{"filter":{"detail":"\u0000"}}`: {domain.InvalidField, "filter.detail"},
			`{"filter":{"diedAfter":"x"}}`:   {domain.InvalidField, "filter.diedAfter"},
			`{"filter":{"key":"k"}}`:         {domain.UnknownField, "filter.key"},
		} {
			p := s.call(http.MethodPost, "/v1/queues/q/dead-letters/"+verb, body).problem()
			require.Equal(t, want.code, p.Code, "%s %s", verb, body)
			if want.field != "" {
				require.Equal(t, want.field, p.Errors[0].Field, "%s %s", verb, body)
			}
		}
		require.Equal(t, domain.ChannelNotFound,
			s.call(http.MethodPost, "/v1/queues/no/dead-letters/"+verb, `{"all":true}`).problem().Code)
	}
	no := s.call(http.MethodPost, "/v1/queues/q/dead-letters/recover", `{"all":true,"to":"no"}`).problem()
	require.Equal(t, domain.ChannelNotFound, no.Code)
	require.Equal(t, "to", no.Errors[0].Field)
	require.Equal(t, "to", s.call(http.MethodPost, "/v1/queues/q/dead-letters/recover", `{"all":true,"to":""}`).problem().Errors[0].Field)
	require.Equal(t, "ttl", s.call(http.MethodPost, "/v1/queues/q/dead-letters/recover", `{"all":true,"ttl":"-1s"}`).problem().Errors[0].Field)
}
