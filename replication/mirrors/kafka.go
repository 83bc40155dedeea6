package mirrors

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

// kafkaTarget is a topic of Kafka.
type kafkaTarget struct {
	client   *kgo.Client
	topic    string
	metadata kmsg.MetadataResponseTopic
	id       string // of the transactions, and of the group whose offset has the id of the last message
}

func openKafka(ctx context.Context, t Address) (target, error) {
	k := &kafkaTarget{topic: t.Name, id: "leat-mirror-" + t.Name}
	options := []kgo.Opt{
		kgo.ClientID("leat"), kgo.SeedBrokers(t.Hosts...), kgo.DefaultProduceTopic(t.Name), kgo.TransactionalID(k.id), kgo.AllowAutoTopicCreation(),
	}
	if t.User != "" {
		scrams := scram.Auth{User: t.User, Pass: t.Password}
		options = append(options, kgo.SASL(scrams.AsSha512Mechanism(), scrams.AsSha256Mechanism()))
		if t.TLS {
			options = append(options, kgo.SASL(plain.Auth{User: t.User, Pass: t.Password}.AsMechanism()))
		}
	}
	if t.TLS {
		options = append(options, kgo.DialTLS())
	}
	var err error
	if k.client, err = kgo.NewClient(options...); err != nil {
		return nil, err
	}
	if _, _, err = k.client.ProducerID(ctx); err == nil { // ends the transactions of earlier producers
		err = k.describe(ctx)
	}
	if err != nil {
		k.close()
		return nil, err
	}
	return k, nil
}

func (k *kafkaTarget) close() { k.client.Close() }

// committed returns the id that the last transaction stored, or "" if the group has expired.
func (k *kafkaTarget) committed(ctx context.Context) (string, error) {
	request := kmsg.NewPtrOffsetFetchRequest()
	request.Group, request.RequireStable = k.id, true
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
	if err := k.client.BeginTransaction(); err != nil {
		return 0, err
	}
	records := make([]*kgo.Record, len(messages))
	for i, m := range messages {
		records[i] = &kgo.Record{Key: []byte(m.key), Value: m.payload, Timestamp: m.time} // an empty key keeps the order, too
		for _, h := range m.headers(isPlain) {
			records[i].Headers = append(records[i].Headers, kgo.RecordHeader{Key: h.name, Value: []byte(h.value)})
		}
	}
	err := k.client.ProduceSync(ctx, records...).FirstErr()
	for _, r := range records {
		if err == nil && (int(r.Partition) >= len(ends) || (r.Offset >= 0 && r.Offset < ends[r.Partition])) {
			err = errors.New("the topic has a new partition, or a truncated one")
		}
	}
	if err == nil {
		err = k.commit(ctx, messages[len(messages)-1])
	}
	if err != nil {
		_ = k.client.EndTransaction(ctx, kgo.TryAbort) // otherwise the next producer aborts it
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

// rejectsBatch reports whether Kafka has rejected a whole batch, for its size or for one of its records. Smaller
// batches either pass or single out that record.
func rejectsBatch(err error) bool {
	return errors.Is(err, kerr.MessageTooLarge) || errors.Is(err, kerr.RecordListTooLarge) ||
		errors.Is(err, kerr.InvalidRecord) || errors.Is(err, kerr.InvalidTimestamp)
}

// commit stores the id of the last message with the transaction.
func (k *kafkaTarget) commit(ctx context.Context, last message) error {
	id, epoch, err := k.client.ProducerID(ctx)
	if err != nil {
		return err
	}
	add := kmsg.NewPtrAddOffsetsToTxnRequest()
	add.TransactionalID, add.ProducerID, add.ProducerEpoch, add.Group = k.id, id, epoch, k.id
	added, err := add.RequestWith(ctx, k.client)
	if err != nil {
		return err
	}
	if err := kerr.ErrorForCode(added.ErrorCode); err != nil {
		return err
	}
	partition := kmsg.NewTxnOffsetCommitRequestTopicPartition()
	partition.Offset, partition.Metadata = int64(last.position.Offset), new(last.position.String())
	commit := kmsg.NewPtrTxnOffsetCommitRequest()
	commit.TransactionalID, commit.ProducerID, commit.ProducerEpoch, commit.Group = k.id, id, epoch, k.id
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
