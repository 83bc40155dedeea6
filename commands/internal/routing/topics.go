package routing

import "strings"

// trie holds topic patterns word by word: * matches one word, and # any number of words.
type trie struct {
	childrenByWord             map[string]*trie
	starWildcard, hashWildcard *trie
	links                      []*link // links whose patterns end at this node
	afterAnotherHash           bool    // this # wildcard comes after another #, so a key can reach it in several ways
}

func (t *trie) add(pattern string, l *link) {
	var last string
	nested := false
	for rest, more := pattern, pattern != ""; more; {
		var word string
		word, rest, more = strings.Cut(rest, ".")
		if word != "#" || last != "#" {
			t = t.child(word, nested)
		}
		last = word
		nested = nested || word == "#"
	}
	t.links = append(t.links, l)
}

func (t *trie) child(word string, nested bool) *trie {
	switch word {
	case "*":
		if t.starWildcard == nil {
			t.starWildcard = &trie{}
		}
		return t.starWildcard
	case "#":
		if t.hashWildcard == nil {
			t.hashWildcard = &trie{afterAnotherHash: nested}
		}
		return t.hashWildcard
	}
	if t.childrenByWord == nil {
		t.childrenByWord = map[string]*trie{}
	}
	if t.childrenByWord[word] == nil {
		t.childrenByWord[word] = &trie{}
	}
	return t.childrenByWord[word]
}

// match appends the links whose patterns match a key.
func (t *trie) match(links []*link, key string) []*link {
	s := trieSearch{links: links}
	s.walk(t, key, key != "")
	return s.links
}

// trieSearch is the state of matching one routing key against the trie. It visits each node at most once per word of the
// key. A # wildcard node needs to be entered only once, because the first visit has the longest remainder of the key
// and tries all shorter ones.
type trieSearch struct {
	links            []*link
	visitedHashNodes map[*trie]bool
}

// walk matches the rest of the key below t. more says whether any word is left, since words may be empty.
func (s *trieSearch) walk(t *trie, rest string, more bool) {
	if t == nil {
		return
	}
	if t.hashWildcard != nil && !s.visitedHashNodes[t.hashWildcard] {
		s.matchHashWildcard(t.hashWildcard, rest, more)
	}
	if !more {
		s.links = append(s.links, t.links...)
		return
	}
	word, rest, more := strings.Cut(rest, ".")
	s.walk(t.childrenByWord[word], rest, more)
	s.walk(t.starWildcard, rest, more)
}

// matchHashWildcard matches the topic wildcard # by trying every length: it consumes zero words of the routing key, then one, and
// so on.
func (s *trieSearch) matchHashWildcard(many *trie, rest string, more bool) {
	if many.afterAnotherHash {
		if s.visitedHashNodes == nil {
			s.visitedHashNodes = map[*trie]bool{}
		}
		s.visitedHashNodes[many] = true
	}
	s.walk(many, rest, more)
	for more {
		_, rest, more = strings.Cut(rest, ".")
		s.walk(many, rest, more)
	}
}
