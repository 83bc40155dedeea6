package projection

// successesPerDoubling is how many transactions in a row have to succeed before a reduced limit doubles.
const successesPerDoubling = 10

// batchLimit is the number of messages that a transaction may take. PostgreSQL ends the session of a transaction that outlasts
// a time limit, and drivers often report only a broken connection. So the limit shrinks whenever connections break repeatedly
// during the handler's work, and grows back afterwards.
type batchLimit struct {
	size, most int
	losses     int // transactions that have lost their connection since the last success
	successes  int // transactions that have succeeded since the last loss or doubling
}

// shrink records a lost connection, after the handler has had so many messages. It returns false if that is more likely
// an outage: the first loss, at the full size or with one message.
func (l *batchLimit) shrink(handled int) bool {
	l.successes = 0
	l.losses++
	if l.losses == 1 && (l.size == l.most || handled == 1) {
		return false
	}
	l.size = max(handled/2, 1)
	return true
}

// grow records a committed transaction.
func (l *batchLimit) grow() {
	l.losses = 0
	l.successes++
	if l.successes == successesPerDoubling {
		l.successes = 0
		l.size = min(2*l.size, l.most)
	}
}
