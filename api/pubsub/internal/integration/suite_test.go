package integration_test

import (
	"cmp"
	"maps"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/pubsub/tests"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/api/pubsub"
	"leat/migrations/dbtest"
)

// claim is a configuration of topics, with the features that the suite tests.
type claim struct {
	topics   pubsub.Topics
	group    string // group for subscribers to which the suite gives no group
	features tests.Features
}

// claims are the tested configurations by name. The FIFO one overrides the retry policy: Watermill's suite nacks the
// first message hundreds of times, which would take minutes with growing retry delays.
var claims = map[string]claim{
	"Queues": {
		topics:   pubsub.Topics{Kind: pubsub.Queues},
		features: tests.Features{Persistent: true, GuaranteedOrder: true, GuaranteedOrderWithSingleSubscriber: true},
	},
	"Exchanges": {
		topics:   pubsub.Topics{Kind: pubsub.Exchanges},
		group:    "all",
		features: tests.Features{Persistent: true, GuaranteedOrder: true, GuaranteedOrderWithSingleSubscriber: true, ConsumerGroups: true},
	},
	"FIFO": {
		topics: pubsub.Topics{Kind: pubsub.Exchanges, FIFO: true, Policy: api.PolicyPatch{
			Retry: api.RetryPatch{MaxDelay: new(api.Duration(10 * time.Millisecond))},
		}},
		group:    "all",
		features: tests.Features{Persistent: true, GuaranteedOrder: true, ConsumerGroups: true},
	},
	"StreamGroups": {
		topics:   pubsub.Topics{Kind: pubsub.Streams},
		group:    "all",
		features: tests.Features{Persistent: true, GuaranteedOrder: true, ConsumerGroups: true},
	},
	"Streams": {
		topics:   pubsub.Topics{Kind: pubsub.Streams},
		features: tests.Features{Persistent: true, GuaranteedOrder: true, ConsumerGroups: true, NewSubscriberReceivesOldMessages: true},
	},
}

// TestSuite_Long runs Watermill's universal test suite. Without -short, it uses the full number of messages and subscribers,
// and also tests a broker restart.
func TestSuite_Long(t *testing.T) { // not parallel: a broker restart disrupts all subtests
	eachClaim(t, testing.Short(), func(t *testing.T, broker *broker, features tests.Features, group tests.ConsumerGroupPubSubConstructor) {
		if !testing.Short() {
			features.RestartServiceCommand = restartBySignal(t, broker)
		}
		tests.TestPubSub(t, features, plain(group), group)
	})
}

// The stress variant of the suite runs all its tests several times in parallel.
func TestSuiteUnderStress(t *testing.T) {
	if testing.Short() {
		t.Skip("make test-full runs it")
	}
	t.Setenv("STRESS_TEST_COUNT", "2")
	eachClaim(t, true, func(t *testing.T, _ *broker, features tests.Features, group tests.ConsumerGroupPubSubConstructor) {
		tests.TestPubSubStressTest(t, features, plain(group), group)
	})
}

func eachClaim(t *testing.T, parallel bool, run func(*testing.T, *broker, tests.Features, tests.ConsumerGroupPubSubConstructor)) {
	t.Helper()
	for _, name := range slices.Sorted(maps.Keys(claims)) {
		t.Run(name, func(t *testing.T) {
			if parallel {
				t.Parallel()
			}
			c, broker := claims[name], newBroker(t, dbtest.Borrow(t))
			leat := broker.client(t)
			run(t, broker, c.features, func(t *testing.T, group string) (message.Publisher, message.Subscriber) {
				return pair(t, leat, c.topics, cmp.Or(group, c.group))
			})
		})
	}
}

// plain makes publishers and subscribers without a special group.
func plain(group tests.ConsumerGroupPubSubConstructor) tests.PubSubConstructor {
	return func(t *testing.T) (message.Publisher, message.Subscriber) { return group(t, "") }
}

// pair makes a publisher and a subscriber. The suite does not close all of them.
func pair(t *testing.T, leat *client.Client, topics pubsub.Topics, group string) (message.Publisher, message.Subscriber) {
	t.Helper()
	pub, err := pubsub.NewPublisher(leat, pubsub.PublisherConfig{Topics: topics}, nil)
	require.NoError(t, err)
	sub, err := pubsub.NewSubscriber(leat, pubsub.SubscriberConfig{Topics: topics, Group: group, CloseTimeout: 100 * time.Millisecond}, nil)
	require.NoError(t, err)
	t.Cleanup(func() {
		require.NoError(t, pub.Close())
		require.NoError(t, sub.Close())
	})
	return pub, sub
}

// restartBySignal returns the command that restarts the broker.
func restartBySignal(t *testing.T, b *broker) []string {
	t.Helper()
	signals := make(chan os.Signal, 10)
	signal.Notify(signals, syscall.SIGUSR1)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for range signals {
			if err := b.restart(); err != nil {
				t.Error(err)
			}
		}
	}()
	t.Cleanup(func() {
		signal.Stop(signals)
		close(signals)
		<-done
	})
	return []string{"kill", "-USR1", strconv.Itoa(os.Getpid())}
}
