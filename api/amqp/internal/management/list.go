package management

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"leat/commands/rabbitmq"
)

const maxPageSize = 500

// listResponse responds with the items that the query string selects. If the URL path ends in a name, it instead responds with
// the one item that has this name in the field given by key.
func (c *call) listResponse(items []object, key string) (any, error) {
	if c.nameInPath != "" {
		i := slices.IndexFunc(items, func(o object) bool { return cmp.Or(asString(o[key]), "amq.default") == c.nameInPath })
		if i < 0 {
			return nil, notFoundError(c.nameInPath)
		}
		return c.selectColumns(items[i : i+1])[0], nil
	}
	query := c.r.URL.Query()
	slices.SortStableFunc(items, func(a, b object) int {
		by := query.Get("sort")
		x, _ := a[by].(int64)
		y, _ := b[by].(int64)
		order := func(key string) int { return cmp.Compare(asString(a[key]), asString(b[key])) }
		return cmp.Or(cmp.Compare(x, y), order(by), order("vhost"), order(key))
	})
	if query.Get("sort_reverse") == "true" {
		slices.Reverse(items)
	}
	if query.Has("page") {
		return c.paginate(items, key)
	}
	return c.selectColumns(items), nil
}

func asString(value any) string {
	s, _ := value.(string)
	return s
}

// paginate filters by name, ignoring case, and returns one page.
func (c *call) paginate(items []object, key string) (any, error) {
	query := c.r.URL.Query()
	total := len(items)
	page, _ := strconv.Atoi(query.Get("page")) // an invalid number becomes 0
	size, _ := strconv.Atoi(cmp.Or(query.Get("page_size"), "100"))
	if page < 1 || size < 1 || size > maxPageSize {
		return nil, invalidRequestError("page must be at least 1, and page_size from 1 to %d.", maxPageSize)
	}
	name := query.Get("name")
	if query.Get("use_regex") != "true" {
		name = regexp.QuoteMeta(name)
	}
	matches, err := rabbitmq.Compile("(?i)" + name)
	if err != nil {
		return nil, invalidRequestError("name %v.", err)
	}
	items = slices.DeleteFunc(items, func(o object) bool { return c.r.Context().Err() != nil || !matches(asString(o[key])) })
	pages := (len(items) + size - 1) / size
	if page > max(pages, 1) {
		return nil, invalidRequestError("page is out of range: there are %d pages.", pages)
	}
	shown := c.selectColumns(items[(page-1)*size : min(page*size, len(items))])
	return object{
		"items": shown, "item_count": len(shown), "filtered_count": len(items), "total_count": total,
		"page": page, "page_count": pages, "page_size": size,
	}, c.r.Context().Err()
}

// selectColumns keeps the fields that the query lists. A nested column keeps its whole parent.
func (c *call) selectColumns(items []object) []object {
	if list := c.r.URL.Query().Get("columns"); list != "" {
		wanted := map[string]bool{}
		for column := range strings.SplitSeq(list, ",") {
			parent, _, _ := strings.Cut(column, ".")
			wanted[parent] = true
		}
		for _, o := range items {
			maps.DeleteFunc(o, func(key string, _ any) bool { return !wanted[key] })
		}
	}
	return append([]object{}, items...)
}
