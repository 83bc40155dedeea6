package priority

import (
	"cmp"
	"iter"
	"maps"
	"slices"
	"time"
)

// A channel is quiet while fewer publishes than this wait for it, and they hold fewer bytes. These limits are low, so that
// even a flood that is spread over a hundred channels leaves the reserve to the others.
const (
	quietPublishes = 32
	quietBytes     = 256 << 10
)

// OfPublish returns the class of a new publish to a channel, given the number and the size of those that already wait for it.
func OfPublish(waiting int, bytes int64) Class {
	if waiting < quietPublishes && bytes < quietBytes {
		return QuietPublish
	}
	return Ordinary
}

// Loads are counted in messages.
const (
	longLine    = 1000 // a shorter line is stored so soon that nobody needs to pass it
	lightFactor = 4    // a light channel has at most a quarter of the typical load
	lightMargin = 16   // keeps chance from making one of many equally busy channels light
)

// lightActivity is for how long a light channel counts as active after it has passed the line.
const lightActivity = 5 * time.Second

// LightChannels returns the channels whose publishes may pass the others in a line. line yields the channel and the
// load of each waiting request. The lightest channels are chosen first, as long as they do not form a long line themselves.
func LightChannels(line iter.Seq2[int, int]) map[int]bool {
	total := 0
	for _, load := range line {
		total += load
	}
	if total < longLine {
		return nil
	}
	loads := map[int]int{}
	for channel, load := range line {
		loads[channel] += load
	}
	limit := (typicalLoad(loads, total) - lightMargin) / lightFactor
	maps.DeleteFunc(loads, func(_, load int) bool { return load > limit })

	light := map[int]bool{}
	room := longLine
	for _, channel := range slices.SortedFunc(maps.Keys(loads), func(a, b int) int { return cmp.Compare(loads[a], loads[b]) }) {
		room -= loads[channel]
		if room < 0 {
			break
		}
		light[channel] = true
	}
	return light
}

// BatchDivisor returns by how much the largest batch shrinks, given the time since light channels last passed the line. They have
// to wait for a running batch, so batches stay smaller while such channels are active.
func BatchDivisor(sinceLight time.Duration) int {
	if sinceLight > lightActivity {
		return 1
	}
	return 2
}

// typicalLoad returns the load of a waiting message's channel, averaged over all messages. Unlike the average over the
// channels, it stays high when a flood has many quiet neighbors.
func typicalLoad(loads map[int]int, total int) int {
	var squares int64
	for _, load := range loads {
		squares += int64(load) * int64(load)
	}
	return int(squares / int64(total))
}
