// Package readbudget bounds the memory of the pages that the broker has read for its clients, and not yet sent.
//
// The size of a page is known only after it has been read. So readers take turns, and each is told how much it may read.
// It then keeps a Hold on the memory until the page is sent. A Pool responds to pressure in three steps:
//
//  1. Pages shrink as its first half fills. With small messages, nothing else ever happens.
//  2. The second half is for what cannot shrink, such as a large message. When that is full too, readers wait.
//  3. While readers wait, clients that have stopped reading lose their memory, and their connection (hold.go).
//
// Input has its own budget, so readers never delay a publish, a poll or an ack.
//
// This package is not part of Leat's public API, and may change in any release.
package readbudget

import (
	"cmp"
	"container/list"
	"context"
	"sync"
	"time"
)

// Sizes in bytes.
const (
	Default   = 48 << 20  // size of a pool
	Allowance = 256 << 10 // the part of each hold that is not counted, so that slow readers of small pages never fill a pool
	MinChunk  = 64 << 10  // the least that a streamed response may read at a time
	MinPage   = 1 << 20   // the least that a response of one page may read, so that ordinary pages never shrink
)

// A burst of reads begins with firstTurns at a time. It gets more while the pages keep to their limit, and only one once
// they have huge messages.
const (
	firstTurns = 3
	maxTurns   = 16
	hugeBytes  = 8 << 20          // a page whose memory exceeds its limit by this much has such a message
	hugeFor    = 10 * time.Second // how long a line stays at one read at a time after that
)

// Pool is the memory for the pages of a group of readers.
type Pool struct {
	size int

	mu      sync.Mutex
	used    int
	turns   int       // how many reads may run at a time
	reading int       // how many do
	line    list.List // of *waiter, the oldest first
	served  int       // number of turns so far
	hugeAt  time.Time // when the last page with a huge message was read
	movedAt time.Time // when the last read got its turn
}

type waiter struct {
	since       time.Time
	clientSince time.Time // when its client first asked for a turn
	pageBytes   chan int  // receives the limit of the page when the turn has come
}

// New returns a pool of size bytes, or of Default for 0.
func New(size int) *Pool { return &Pool{size: cmp.Or(size, Default), turns: firstTurns} }

// Used returns the bytes that count against the pool.
func (p *Pool) Used() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.used
}

// HasRoomToReadAhead reports whether the pool is at most a quarter full, so that readers may hold a second page.
func (p *Pool) HasRoomToReadAhead() bool { return p.Used() <= p.size/4 }

// pageBytes returns the limit for the read that has just got its turn: a third of what is free in the first half, and less
// beside other reads. The caller holds mu.
func (p *Pool) pageBytes() int { return max(0, p.size/2-p.used) / (3 * p.reading) }

// Read waits for a turn to read a page, whose limit is at least the given bytes. It fails only if ctx ends. The caller
// reads the page, calls Add with its size, and calls Release when it is sent.
func (p *Pool) Read(ctx context.Context, client *Client, least int) (*Hold, error) {
	w := &waiter{since: time.Now(), clientSince: client.since(), pageBytes: make(chan int, 1)}
	p.mu.Lock()
	place := p.line.PushBack(w)
	p.admit()
	p.mu.Unlock()
	select {
	case bytes := <-w.pageBytes:
		return p.holdInTurn(client, max(least, bytes)), nil
	case <-ctx.Done():
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.line.Remove(place)
	if len(w.pageBytes) > 0 { // the turn came at the same moment
		p.reading--
		p.admit()
	}
	return nil, context.Cause(ctx)
}

// admit gives the free turns to waiting readers. The caller holds mu.
func (p *Pool) admit() {
	for p.line.Len() > 0 && p.reading < p.turns && p.used < p.size {
		next := p.nextInLine()
		p.served++
		p.reading++
		p.movedAt = time.Now()
		p.line.Remove(next).(*waiter).pageBytes <- p.pageBytes()
	}
	if p.reading == 0 && p.line.Len() == 0 {
		p.turns = firstTurns
	}
}

// nextInLine chooses in rotation the reader that has waited longest, the one that has come last, and the newest client. So nobody
// starves, and yet neither a fast reader nor a newcomer waits until a crowd of stalled clients has been served. The caller holds mu.
func (p *Pool) nextInLine() *list.Element {
	switch p.served % 3 {
	case 0:
		return p.line.Front()
	case 1:
		return p.line.Back()
	}
	newest := p.line.Back()
	for e := newest; e != nil; e = e.Prev() {
		if e.Value.(*waiter).clientSince.After(newest.Value.(*waiter).clientSince) {
			newest = e
		}
	}
	return newest
}

// adaptTurns learns from the size of a page how many reads may run at a time. The caller holds mu, and calls admit afterwards.
func (p *Pool) adaptTurns(bytes, limit int) {
	switch {
	case bytes > limit+hugeBytes:
		p.hugeAt = time.Now()
		p.turns = 1
	case p.expectsHugePages():
	case bytes > limit:
		p.turns = min(p.turns+1, firstTurns)
	case p.line.Len() > 0:
		p.turns = min(p.turns+1, maxTurns)
	}
}

// expectsHugePages reports whether a recent page had a huge message. The caller holds mu.
func (p *Pool) expectsHugePages() bool { return time.Since(p.hugeAt) < hugeFor }

// counted returns how much of a hold counts against the pool. One hold never fills it, however large its message is.
func (p *Pool) counted(bytes int) int { return min(max(0, bytes-Allowance), p.size/2+1) }

// shortage returns for how long the oldest reader has waited in front of a full pool, and for how much of that time nobody
// has got a turn. The caller holds mu.
func (p *Pool) shortage() (waited, stuck time.Duration) {
	if p.used < p.size || p.line.Len() == 0 {
		return 0, 0
	}
	waited = time.Since(p.line.Front().Value.(*waiter).since)
	return waited, min(waited, time.Since(p.movedAt))
}
