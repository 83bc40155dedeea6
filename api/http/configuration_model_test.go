package httpapi_test

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/migrations/dbtest"
)

// Random whole configurations are applied one after the other, with pruning. The lists have 0, 1, 4 or 50 members, which
// refer to each other. Then files with one mistake each are planned. A subtest is named after its seed, and has its own
// databases, so it can be repeated alone.
func TestWholeConfigurations_Long(t *testing.T) {
	t.Parallel()
	target, err := net.Listen("tcp", "127.0.0.1:0") // for mirrors, which need not get an answer
	require.NoError(t, err)
	defer target.Close()
	for seed := range dbtest.Rounds(1, 8) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			s, empty := setupUsers(t), setupUsers(t)
			s.outbox()
			empty.outbox()
			g := &configGenerator{Rand: rand.New(rand.NewPCG(uint64(seed), 0)), mirrorHost: target.Addr().String(), decks: map[string][]int{}}
			for round := range dbtest.Rounds(3, 10) {
				t.Log("round", round)
				// A file that refers to anything at all may be impossible, but a plan says why.
				s.plan(g.file(true), "prune=true")

				file, before := g.file(false), s.export("")
				position := read[api.Status](s.must(200, "GET", "/v1/status", "")).LastPosition
				s.converge(file)
				if round%2 == 0 {
					s.requireRollback(before, s.export(fmt.Sprint("?asOf=", position)))
					s.converge(file)
				}

				for _, name := range g.victims() {
					s.must(204, "DELETE", "/v1/channels/"+name+"?force=true", "")
				}
				export := s.export("")
				require.NotRegexp(t, `(?m)^(create|change|delete)`, s.plan(export), export)
				empty.converge(export)
				requireSameConfiguration(t, export, empty.export(""))
				if round%2 == 1 { // links, points, mirrors and schedules go with their channels
					empty.converge(`{"channels":{},"relays":{}}`)
				}
				empty.converge(emptyConfiguration)
				requireSameConfiguration(t, emptyConfiguration, empty.export(""))
			}
			g.small = true
			for _, field := range fallibleFields {
				s.requireNamed(field, g.fileWithTypo(t, field))
			}
		})
	}
}

const emptyConfiguration = `{"channels":{},"links":[],"points":[],"relays":{},"mirrors":{},"schedules":{},"vhosts":{},"users":{"ann":{"role":"admin"}}}`

func (s site) export(query string) string {
	s.t.Helper()
	return string(s.must(200, "GET", "/v1/config"+query, "").body)
}

// converge applies a file with pruning, and checks that nothing is left to do.
func (s site) converge(file string) {
	s.t.Helper()
	r := s.call("POST", "/v1/config/apply?prune=true", file)
	require.Equal(s.t, 200, r.status, "%s\n%s", r.body, file)
	require.Empty(s.t, s.plan(file, "prune=true"), file)
	require.Empty(s.t, s.plan(""), "drift after %s", file)
}

// requireNamed plans a file with a mistake, and checks that a refusal quotes the wrong value or names its field.
func (s site) requireNamed(field, file string) {
	s.t.Helper()
	r := s.call("POST", "/v1/config/plan?prune=true", file)
	require.Less(s.t, r.status, 500, "%s: %s", field, r.body)
	said := string(r.body)
	if r.status == 200 {
		said = ""
		for _, change := range read[api.Plan](r).Changes {
			said += fmt.Sprint(change.Refused)
		}
	}
	require.Regexp(s.t, typo+`|\.`+field[strings.LastIndexByte(field, '.')+1:]+`\b`, said, field)
}

// requireRollback goes back to the export that the log gives for a moment, which must equal the one that was saved then.
func (s site) requireRollback(saved, fromLog string) {
	s.t.Helper()
	requireSameConfiguration(s.t, saved, fromLog)
	s.converge(fromLog)
	requireSameConfiguration(s.t, saved, s.export(""))
}

// requireSameConfiguration compares two exports, apart from the order of links.
func requireSameConfiguration(t testing.TB, want, got string) {
	t.Helper()
	var both [2]map[string]any
	for i, export := range []string{want, got} {
		require.NoError(t, json.Unmarshal([]byte(export), &both[i]))
		links, _ := both[i]["links"].([]any)
		slices.SortFunc(links, func(a, b any) int { return cmp.Compare(fmt.Sprint(a), fmt.Sprint(b)) })
	}
	require.Equal(t, both[0], both[1])
}

type object = map[string]any

// dlx is the shape of a dead-letter exchange, named as an AMQP client's would be. With any other name, a plan after its deletion
// rightly points the queues of a policy to this one.
const dlx = "dlx.exchange"

// channelShapes has the kinds of channels by the word that their names end with. A name always has the same shape, because a
// channel cannot change it. Likewise, the names of relays and points tell their immutable settings.
var channelShapes = map[string]object{
	"queue": {}, "amqp": {}, "fifo": {"mode": "fifo"}, "stream": {"kind": "stream"},
	"topic": {"kind": "exchange", "type": "topic"}, "direct": {"kind": "exchange", "type": "direct"},
	"fanout": {"kind": "exchange", "type": "fanout"}, "headers": {"kind": "exchange", "type": "headers"},
	dlx: {"kind": "exchange", "type": "fanout"},
}

// configGenerator draws configurations from a small supply of names, so that each one keeps, changes and drops objects
// of the one before.
type configGenerator struct {
	*rand.Rand
	mirrorHost string
	decks      map[string][]int
	careless   bool            // references may name any channel, also one that is missing or unfit
	channels   []string        // links lead from earlier to later ones, so there is no cycle
	ordered    map[string]bool // channels that may only get messages in order
	referred   []string        // channels that relays and points name, which outlive them
	small      bool            // no list has more than 6 members, as in a careless file
}

// size draws the length of a list. Each list takes every length once before any is repeated.
func (g *configGenerator) size(list string) int {
	if list = fmt.Sprint(list, g.careless); len(g.decks[list]) == 0 {
		g.decks[list] = []int{0, 1, 4, 50}
		if strings.HasPrefix(list, "channels") {
			g.decks[list] = append(g.decks[list], 12)
		}
		g.Shuffle(len(g.decks[list]), func(i, j int) { g.decks[list][i], g.decks[list][j] = g.decks[list][j], g.decks[list][i] })
	}
	n := g.decks[list][0]
	g.decks[list] = g.decks[list][1:]
	if g.careless || g.small {
		return min(n, 6)
	}
	return n
}

// names draws distinct names.
func (g *configGenerator) names(list, format string) []string {
	names := make([]string, g.size(list))
	for i, n := range g.Perm(len(names) + 4)[:len(names)] {
		names[i] = fmt.Sprintf(format, n)
	}
	return names
}

func oneOf[T any](g *configGenerator, choices ...T) T { return choices[g.IntN(len(choices))] }

// some returns about half of the fields.
func (g *configGenerator) some(fields object) object {
	for _, name := range slices.Sorted(maps.Keys(fields)) {
		if g.IntN(2) == 0 || fields[name] == "" {
			delete(fields, name)
		}
	}
	return fields
}

func shapeOf(channel string) string { return channel[strings.LastIndexByte(channel, '-')+1:] }

func channelName(n int) string {
	shapes := []string{"queue", "stream", "queue", "topic", "fifo", "amqp", dlx, "direct", "stream", "amqp", "fanout", "headers"}
	return fmt.Sprintf("shop.%d-%s", n, shapes[n%len(shapes)])
}

// channel draws a channel that fits, or "".
func (g *configGenerator) channel(fits func(name string) bool) string {
	if g.careless && g.IntN(2) == 0 {
		return channelName(g.IntN(12))
	}
	fitting := slices.DeleteFunc(slices.Clone(g.channels), func(name string) bool { return !fits(name) })
	if len(fitting) == 0 {
		return ""
	}
	return oneOf(g, fitting...)
}

func shaped(shapes ...string) func(string) bool {
	return func(name string) bool { return len(shapes) == 0 || slices.Contains(shapes, shapeOf(name)) }
}

// victims draws channels to delete by hand.
func (g *configGenerator) victims() []string {
	if len(g.channels) == 0 {
		return nil
	}
	victims := append([]string{oneOf(g, g.channels...)}, g.referred...)
	slices.Sort(victims)
	return slices.Compact(victims)
}

// file draws a configuration, which is valid unless it is careless.
func (g *configGenerator) file(careless bool) string {
	g.careless, g.channels, g.ordered, g.referred = careless, nil, map[string]bool{}, nil
	n := g.size("channels")
	for _, i := range g.Perm(n + 2)[:n] {
		name := channelName(i)
		g.channels = append(g.channels, name)
		g.ordered[name] = shaped("fifo", "stream")(name) || !shaped("queue", "amqp", dlx)(name) && g.IntN(2) == 0
	}
	channels, users := object{}, object{"ann": object{"role": "admin"}}
	for _, name := range g.channels {
		channels[name] = g.channelSpec(name)
	}
	for _, name := range g.names("users", "user%d") {
		users[name] = g.user()
	}
	text, err := json.Marshal(object{
		"channels": channels, "links": g.links(), "points": g.points(), "relays": g.relays(), "mirrors": g.mirrors(),
		"schedules": g.schedules(), "users": users, "vhosts": g.vhosts(slices.Sorted(maps.Keys(users))),
	})
	if err != nil {
		panic(err)
	}
	return string(text)
}

// fallibleFields are paths in a file at which typo is a mistake. A star stands for any member of a list or map.
var fallibleFields = []string{
	"channels.*.kind", "channels.*.policy.deadLetterTo", "channels.*.policy.dedupWindow", "links.*.source", "links.*.target", "points.*.stream",
	"points.*.parkIn", "relays.*.channel", "relays.*.topic", "mirrors.*.stream", "mirrors.*.target", "schedules.*.channel", "schedules.*.cron",
	"schedules.*.zone", "users.*.role",
}

const typo = "misspelt"

// fileWithTypo draws a configuration that is valid except for one of the fallibleFields.
func (g *configGenerator) fileWithTypo(t *testing.T, field string) string {
	t.Helper()
	for range 1000 {
		var document any
		require.NoError(t, json.Unmarshal([]byte(g.file(false)), &document))
		if misspell(document, strings.Split(field, ".")) {
			text, err := json.Marshal(document)
			require.NoError(t, err)
			return string(text)
		}
	}
	t.Fatal("no file has the field", field)
	return ""
}

// misspell replaces the first text at a path with typo, and reports whether there was one.
func misspell(value any, path []string) bool {
	members, _ := value.([]any)
	fields, _ := value.(object)
	for _, name := range slices.Sorted(maps.Keys(fields)) {
		if text, _ := fields[name].(string); text != "" && len(path) == 1 && name == path[0] {
			fields[name] = typo
			return true
		} else if name == path[0] || path[0] == "*" {
			members = append(members, fields[name])
		}
	}
	return len(path) > 1 && slices.ContainsFunc(members, func(member any) bool { return misspell(member, path[1:]) })
}

func (g *configGenerator) channelSpec(name string) object {
	s, policy := maps.Clone(channelShapes[shapeOf(name)]), object{"producers": g.names("producers", "user%d"), "dedupWindow": "1h"}
	switch shapeOf(name) {
	case "queue", "fifo":
		policy["nonRetryable"], policy["maxDeliveries"], policy["deadLetterKey"] = g.names("classes", "Error%d"), g.IntN(9), "dead"
	case "stream":
		policy["retention"] = object{"messages": 1 + g.IntN(9)}
	case "amqp":
		s["amqp"] = object{"vhost": "shop", "fallback": oneOf(g, "", channelName(6), g.channel(shaped(dlx)))}
	case dlx:
		s["amqp"] = object{"vhost": "shop"}
	}
	s["policy"] = g.some(policy)
	if to := g.channel(func(to string) bool { return !g.ordered[to] }); to != "" && shaped("queue", "fifo")(name) && g.IntN(4) > 0 {
		policy["deadLetterTo"] = to
	}
	return s
}

func (g *configGenerator) match(shape string) object {
	switch shape {
	case "fanout", dlx:
		return object{}
	case "headers":
		headers := object{}
		for _, name := range g.names("headers", "h%d") {
			headers[name] = oneOf[any](g, 1, "a", true, nil)
		}
		return object{"headers": headers, "mode": oneOf(g, "all", "any")}
	case "topic", "direct":
		return object{"pattern": oneOf(g, "a.#", "*.b", "c", "")}
	default:
		return g.match(oneOf(g, "fanout", "headers", "topic"))
	}
}

func (g *configGenerator) links() []object {
	links, seen := []object{}, map[string]bool{}
	for range g.size("links") {
		source := g.channel(shaped())
		target := g.channel(func(to string) bool {
			return slices.Index(g.channels, to) > slices.Index(g.channels, source) && (g.ordered[source] || !g.ordered[to])
		})
		match := oneOf(g, g.match(shapeOf(source)), g.match(shapeOf(source)), object{"type": "unmatched"})
		if key := fmt.Sprint(source, target, match); source != "" && target != "" && !seen[key] {
			link := g.some(object{"enabled": g.IntN(2) == 0, "rewriteKey": "k"})
			link["source"], link["target"], link["match"] = source, target, match
			links, seen[key] = append(links, link), true
		}
	}
	return links
}

func (g *configGenerator) points() []object {
	points := []object{}
	for _, name := range g.names("points", "point%d") {
		if stream := g.channel(shaped("stream")); stream != "" {
			queue := g.channel(shaped("queue", "fifo", "amqp"))
			point := g.some(object{"match": g.match(""), "maxAttempts": 1 + g.IntN(9), "retry": object{"baseDelay": "2s"}, "parkIn": queue})
			point["stream"], point["point"], point["partitions"] = stream, name, 1+int(name[len(name)-1])%3
			if point["parkIn"] != nil {
				point["holdKeys"] = false // the queue has a random policy
			}
			if points = append(points, point); point["parkIn"] != nil && len(g.referred) == 0 {
				g.referred = append(g.referred, queue)
			}
		}
	}
	return points
}

func (g *configGenerator) relays() object {
	relays := object{}
	for i, name := range g.names("relays", "relay%d") {
		if channel := g.channel(shaped()); channel != "" {
			if relays[name+"."+channel] = (object{"topic": "out", "channel": channel, "every": "1h"}); i == 1 {
				g.referred = append(g.referred, channel)
			}
		}
	}
	return relays
}

func (g *configGenerator) mirrors() object {
	mirrors := object{}
	for _, name := range g.names("mirrors", "mirror%d") {
		stream := oneOf(g, "", g.channel(shaped("stream")))
		mirrors[name] = object{"stream": stream, "log": stream == "", "target": "nats://" + g.mirrorHost + "/" + name + oneOf(g, "A", "B")}
	}
	return mirrors
}

func (g *configGenerator) schedules() object {
	schedules := object{}
	for _, name := range g.names("schedules", "schedule%d") {
		if channel := g.channel(shaped()); channel != "" {
			schedule := g.some(object{"zone": "Asia/Tokyo", "routingKey": "k", "headers": g.match("headers")["headers"]})
			if shaped("queue")(channel) {
				schedule["ttl"], schedule["priority"] = oneOf(g, "0s", "1h"), g.IntN(10)
			}
			schedule["cron"], schedule["channel"], schedule["payload"] = "0 3 29 2 *", channel, g.names("payload", "item%d")
			schedules[name] = schedule
		}
	}
	return schedules
}

func (g *configGenerator) user() object {
	permissions := []object{}
	for _, pattern := range g.names("permissions", "shop.%d.#") {
		permissions = append(permissions, object{"channels": pattern, "rights": oneOf(g, []string{"read"}, []string{"publish", "consume"})})
	}
	user := g.some(object{"role": oneOf(g, "admin", "operator", "auditor"), "claims": g.names("claims", "groups=%d")})
	user["permissions"] = permissions
	return user
}

func (g *configGenerator) vhosts(users []string) object {
	vhosts := object{}
	for i, name := range g.names("vhosts", "host%d") {
		permissions, policies := object{}, object{}
		for range g.size("vhost permissions") {
			permissions[oneOf(g, users...)] = g.some(object{"configure": ".*", "write": "^a", "read": ".*"})
		}
		if i == 0 {
			name = "shop"
			for priority, policy := range g.names("policies", "policy%d") {
				definition := g.some(object{"message-ttl": 1000, "dead-letter-exchange": "6-dlx"})
				definition["max-length"] = 1 + g.IntN(9)
				policies[policy] = object{"pattern": oneOf(g, "amqp", "^5", "^9"), "priority": priority, "definition": definition}
			}
		}
		vhosts[name] = object{"permissions": permissions, "policies": policies}
	}
	return vhosts
}
