package mirrors

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

// kafkaTarget is a topic of Kafka.
type kafkaTarget struct {
	client          *kgo.Client
	closeOnce       sync.Once
	topic           string
	metadata        kmsg.MetadataResponseTopic
	transactionalID string // transactional id, and the consumer group whose offset stores the last message's id

	retention time.Duration // the topic's retention; 0 if records do not expire
	maxBytes  int32         // limit for an uncompressed batch of records; 0 if the topic's is unknown
}

// openKafka connects a transactional producer to the target topic. It uses version 1 of Kafka's transaction protocol,
// which all servers support, and in which the client explicitly adds the consumer group to the transaction. Capping
// TxnOffsetCommit at version 4 makes franz-go use that protocol throughout. Otherwise it would send our request as
// version 5, part of the newer protocol (KIP-890), even to a cluster that has not enabled it.
func openKafka(ctx context.Context, t Address) (_ target, err error) {
	k := &kafkaTarget{topic: t.Name, transactionalID: "leat-mirror-" + t.Name}
	versions := kversion.Stable()
	versions.SetMaxKeyVersion(int16(kmsg.TxnOffsetCommit), 4)
	k.client, err = dialKafka(ctx, t,
		kgo.MaxVersions(versions), kgo.DefaultProduceTopic(t.Name), kgo.TransactionalID(k.transactionalID), kgo.AllowAutoTopicCreation(),
		kgo.ProducerBatchMaxBytesFn(func(string) int32 { return cmp.Or(k.maxBytes, kafkaMaxRequestBytes) })) // asked at the first write
	if err != nil {
		return nil, err
	}
	if err = k.loadTopicMetadata(ctx); err == nil {
		err = k.loadTopicLimits(ctx)
	}
	if err != nil {
		k.close()
		return nil, fmt.Errorf("describe the topic %s: %w", k.topic, err)
	}
	return k, nil
}

func (k *kafkaTarget) close() { k.closeOnce.Do(k.client.Close) }

// lastCommittedID returns the source position of the last mirrored message, which each transaction stores with the consumer
// group's offset. It returns "" if the group has expired.
func (k *kafkaTarget) lastCommittedID(ctx context.Context) (string, error) {
	request := kmsg.NewPtrOffsetFetchRequest()
	request.Group = k.transactionalID
	request.RequireStable = true
	request.Topics = []kmsg.OffsetFetchRequestTopic{{Topic: k.topic, Partitions: []int32{0}}}
	response, err := request.RequestWith(ctx, k.client)
	if err != nil {
		return "", err
	}
	if err := kerr.ErrorForCode(response.ErrorCode); err != nil && !errors.Is(err, kerr.GroupIDNotFound) {
		return "", err
	}
	for _, topic := range response.Topics {
		for _, partition := range topic.Partitions {
			if err := kerr.ErrorForCode(partition.ErrorCode); err != nil {
				return "", err
			}
			if partition.Offset >= 0 && partition.Metadata != nil {
				return *partition.Metadata, nil
			}
		}
	}
	return "", nil
}

// write stores the messages in one transaction.
func (k *kafkaTarget) write(ctx context.Context, messages []message, ends []int64) (int, error) {
	// franz-go ignores ctx while it does not know whether Kafka has stored a record. Only closing the client ends that wait.
	// The next producer fences this one and ends its transaction before it looks where to resume.
	keepOpen := context.AfterFunc(ctx, k.close)
	defer keepOpen()
	if err := k.client.BeginTransaction(); err != nil {
		return 0, err
	}
	if k.maxBytes == 0 { // keep batches within the usual limit, and let Kafka judge a single larger message
		messages, _ = firstBatch(messages, kafkaDefaultMaxBytes)
	}
	records := make([]*kgo.Record, len(messages))
	now := time.Now()
	for i, m := range messages {
		records[i] = &kgo.Record{Key: []byte(m.key), Value: m.payload} // an empty key, unlike nil, also maps to one partition
		for _, h := range m.headers(isPassthroughHeader) {
			records[i].Headers = append(records[i].Headers, kgo.RecordHeader{Key: h.name, Value: []byte(h.value)})
		}
		k.setTimestamp(records[i], m.time, now)
	}
	err := k.client.ProduceSync(ctx, records...).FirstErr()
	for _, r := range records {
		if err == nil && (int(r.Partition) >= len(ends) || (r.Offset >= 0 && r.Offset < ends[r.Partition])) {
			err = errors.New("the topic has a new partition, or a truncated one")
		}
	}
	if err == nil {
		err = k.commitLastID(ctx, messages[len(messages)-1])
	}
	if err != nil {
		_ = k.client.EndTransaction(ctx, kgo.TryAbort) // if this fails, the next producer aborts the transaction
		return 0, err
	}
	if err := k.client.EndTransaction(ctx, kgo.TryCommit); err != nil {
		return 0, err
	}
	for _, r := range records {
		ends[r.Partition] = max(ends[r.Partition], r.Offset+1)
	}
	return len(messages), nil
}

// isBatchRejected reports whether Kafka has rejected a whole batch, for its size or for one of its records. Smaller
// batches either pass or single out that record.
func isBatchRejected(err error) bool {
	return errors.Is(err, kerr.MessageTooLarge) || errors.Is(err, kerr.RecordListTooLarge) ||
		errors.Is(err, kerr.InvalidRecord) || errors.Is(err, kerr.InvalidTimestamp)
}

// commitLastID stores the id of the last message with the transaction.
func (k *kafkaTarget) commitLastID(ctx context.Context, last message) error {
	id, epoch, err := k.client.ProducerID(ctx)
	if err != nil {
		return err
	}
	add := kmsg.NewPtrAddOffsetsToTxnRequest()
	add.TransactionalID = k.transactionalID
	add.ProducerID = id
	add.ProducerEpoch = epoch
	add.Group = k.transactionalID
	added, err := add.RequestWith(ctx, k.client)
	if err != nil {
		return err
	}
	if err := kerr.ErrorForCode(added.ErrorCode); err != nil {
		return err
	}
	partition := kmsg.NewTxnOffsetCommitRequestTopicPartition()
	partition.Offset = int64(last.position.Offset)
	partition.Metadata = new(last.id())
	commit := kmsg.NewPtrTxnOffsetCommitRequest()
	commit.TransactionalID = k.transactionalID
	commit.ProducerID = id
	commit.ProducerEpoch = epoch
	commit.Group = k.transactionalID
	commit.Topics = []kmsg.TxnOffsetCommitRequestTopic{{Topic: k.topic, Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{partition}}}
	committed, err := commit.RequestWith(ctx, k.client)
	if err != nil {
		return err
	}
	for _, topic := range committed.Topics {
		for _, partition := range topic.Partitions {
			if err := kerr.ErrorForCode(partition.ErrorCode); err != nil {
				return err
			}
		}
	}
	return nil
}
