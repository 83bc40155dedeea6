//go:build unix

package system

import (
	"context"
	"crypto/rand"
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// kafkaTopic is a topic of one test. Tests reach it only through Kafka's protocol, so it may be in any cluster.
type kafkaTopic struct {
	t          *testing.T
	hosts      []string
	name       string
	partitions int32
	client     *kgo.Client
}

// newKafkaTopic creates a topic at the brokers in LEAT_TEST_KAFKA, or else in a simulated cluster.
func newKafkaTopic(t *testing.T, partitions int32) *kafkaTopic {
	t.Helper()
	if hosts := os.Getenv("LEAT_TEST_KAFKA"); hosts != "" {
		return kafkaTopicAt(t, strings.Split(hosts, ","), partitions)
	}
	return kafkaTopicAt(t, fakeKafka(t).ListenAddrs(), partitions)
}

func fakeKafka(t *testing.T) *kfake.Cluster {
	t.Helper()
	kafka, err := kfake.NewCluster(kfake.NumBrokers(3))
	require.NoError(t, err)
	t.Cleanup(kafka.Close)
	return kafka
}

func kafkaTopicAt(t *testing.T, hosts []string, partitions int32) *kafkaTopic {
	t.Helper()
	client, err := kgo.NewClient(kgo.SeedBrokers(hosts...))
	require.NoError(t, err)
	t.Cleanup(client.Close)
	k := &kafkaTopic{t: t, hosts: hosts, name: "leat-test-" + rand.Text(), client: client}
	k.create(partitions)
	t.Cleanup(k.remove)
	return k
}

func (k *kafkaTopic) url() string { return "kafka://" + strings.Join(k.hosts, ",") + "/" + k.name }

// create repeats its request while the cluster is still deleting an earlier topic of this name.
func (k *kafkaTopic) create(partitions int32) {
	k.t.Helper()
	request := kmsg.NewPtrCreateTopicsRequest()
	request.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: k.name, NumPartitions: partitions, ReplicationFactor: -1}}
	var err error
	require.Eventually(k.t, func() bool {
		var response *kmsg.CreateTopicsResponse
		if response, err = request.RequestWith(k.t.Context(), k.client); err == nil {
			err = kerr.ErrorForCode(response.Topics[0].ErrorCode)
		}
		return !errors.Is(err, kerr.TopicAlreadyExists)
	}, timeout, inBetween)
	require.NoError(k.t, err)
	k.partitions = partitions
	k.offsets(kafkaLatest)
}

func (k *kafkaTopic) remove() {
	k.t.Helper()
	request := kmsg.NewPtrDeleteTopicsRequest()
	request.TopicNames, request.Topics = []string{k.name}, []kmsg.DeleteTopicsRequestTopic{{Topic: &k.name}}
	response, err := request.RequestWith(context.WithoutCancel(k.t.Context()), k.client)
	require.NoError(k.t, err)
	require.NoError(k.t, kerr.ErrorForCode(response.Topics[0].ErrorCode))
}

// The timestamps by which ListOffsets selects the ends of a partition.
const (
	kafkaLatest   = -1
	kafkaEarliest = -2
)

// offsets returns the earliest or latest offset of each partition, for kafkaEarliest or kafkaLatest. It waits until
// every partition has a leader.
func (k *kafkaTopic) offsets(which int64) (offsets map[int32]int64) {
	k.t.Helper()
	request := kmsg.NewPtrListOffsetsRequest()
	request.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: k.name}}
	for i := range k.partitions {
		partition := kmsg.NewListOffsetsRequestTopicPartition()
		partition.Partition, partition.Timestamp = i, which
		request.Topics[0].Partitions = append(request.Topics[0].Partitions, partition)
	}
	require.Eventually(k.t, func() bool {
		response, err := request.RequestWith(k.t.Context(), k.client)
		if err != nil {
			return false
		}
		offsets = map[int32]int64{}
		for _, topic := range response.Topics {
			for _, p := range topic.Partitions {
				if p.ErrorCode == 0 {
					offsets[p.Partition] = p.Offset
				}
			}
		}
		return len(offsets) == int(k.partitions)
	}, timeout, inBetween, "the offsets of %s", k.name)
	return offsets
}

// purge deletes all records.
func (k *kafkaTopic) purge() {
	k.t.Helper()
	request := kmsg.NewPtrDeleteRecordsRequest()
	request.Topics = []kmsg.DeleteRecordsRequestTopic{{Topic: k.name}}
	for partition, end := range k.offsets(kafkaLatest) {
		request.Topics[0].Partitions = append(request.Topics[0].Partitions, kmsg.DeleteRecordsRequestTopicPartition{Partition: partition, Offset: end})
	}
	response, err := request.RequestWith(k.t.Context(), k.client)
	require.NoError(k.t, err)
	for _, topic := range response.Topics {
		for _, p := range topic.Partitions {
			require.NoError(k.t, kerr.ErrorForCode(p.ErrorCode))
		}
	}
}

// records reads the committed records of all partitions, up to their ends.
func (k *kafkaTopic) records() (list []*kgo.Record) {
	k.t.Helper()
	client, err := kgo.NewClient(kgo.SeedBrokers(k.hosts...), kgo.ConsumeTopics(k.name),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.KeepControlRecords())
	require.NoError(k.t, err)
	defer client.Close()
	ctx, cancel := context.WithTimeout(k.t.Context(), timeout)
	defer cancel()
	next := k.offsets(kafkaEarliest)
	for partition, end := range k.offsets(kafkaLatest) {
		for next[partition] < end {
			fetched := client.PollFetches(ctx)
			require.NoError(k.t, fetched.Err())
			for _, r := range fetched.Records() {
				if next[r.Partition] = r.Offset + 1; !r.Attrs.IsControl() {
					list = append(list, r)
				}
			}
		}
	}
	return list
}
