package mirrors

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"leat/eventstore/domain"
)

// The timestamps with which ListOffsets asks for the ends of a partition.
const (
	kafkaLatest   = -1
	kafkaEarliest = -2
)

// inspectTail reads the last committed record of each partition. The group's offset alone is not enough: it expires while a
// mirror is idle, and it survives the truncation of a partition.
func (k *kafkaTarget) inspectTail(ctx context.Context) (found targetTail, err error) {
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	if _, _, err = k.client.ProducerID(ctx); err != nil { // fences earlier producers and ends their transactions
		return found, fmt.Errorf("use the transactional id %s: %w", k.transactionalID, err)
	}
	committed, err := k.lastCommittedID(ctx)
	if err != nil {
		return found, fmt.Errorf("read the offset of the group %s: %w", k.transactionalID, err)
	}
	if found.endOffsets, err = k.listOffsets(ctx, kafkaEarliest); err != nil {
		return found, err
	}
	records, err := k.lastRecords(ctx, found.endOffsets)
	if err != nil {
		return found, err
	}
	slices.SortFunc(records, func(a, b *kgo.Record) int { return a.Timestamp.Compare(b.Timestamp) })
	for _, r := range records {
		found.endOffsets[r.Partition] = r.Offset + 1
		if at, log := positionOf(r); at != nil && (found.lastPosition == nil || log != found.logID || at.Epoch != found.lastPosition.Epoch || at.Offset > found.lastPosition.Offset) {
			found.lastPosition = at
			found.logID = log
		}
	}
	found.noMirroredMessages = len(records) == 0
	if committed != "" && !found.neverWritten() && (found.lastPosition == nil || len(found.endOffsets) > 1) { // prefer the committed position: the newest record may expire before older ones elsewhere
		found.lastPosition, found.logID, err = parseID(committed)
	}
	return found, err
}

// positionOf returns nil for a record that no mirror has written.
func positionOf(r *kgo.Record) (at *domain.StreamPosition, log domain.LogID) {
	for _, h := range r.Headers {
		switch h.Key {
		case positionHeader:
			at, _ = parsePosition(string(h.Value))
		case logIDHeader:
			log = domain.LogID(h.Value)
		}
	}
	return at, log
}

// loadTopicMetadata finds the topic's partitions. Kafka creates a missing topic if its settings allow that.
func (k *kafkaTarget) loadTopicMetadata(ctx context.Context) error {
	request := kmsg.NewPtrMetadataRequest()
	request.Topics = []kmsg.MetadataRequestTopic{{Topic: &k.topic}}
	request.AllowAutoTopicCreation = true
	response, err := request.RequestWith(ctx, k.client)
	if err != nil {
		return err
	}
	if len(response.Topics) != 1 {
		return kerr.UnknownTopicOrPartition
	}
	k.metadata = response.Topics[0]
	return kerr.ErrorForCode(k.metadata.ErrorCode)
}

func (k *kafkaTarget) endOffsets(ctx context.Context) ([]int64, error) {
	return k.listOffsets(ctx, kafkaLatest)
}

// listOffsets returns the first offset, or the high watermark, of each partition.
func (k *kafkaTarget) listOffsets(ctx context.Context, which int64) ([]int64, error) {
	request := kmsg.NewPtrListOffsetsRequest()
	request.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: k.topic}}
	for _, p := range k.metadata.Partitions {
		partition := kmsg.NewListOffsetsRequestTopicPartition()
		partition.Partition = p.Partition
		partition.Timestamp = which
		request.Topics[0].Partitions = append(request.Topics[0].Partitions, partition)
	}
	response, err := request.RequestWith(ctx, k.client)
	if err != nil {
		return nil, err
	}
	offsets := make([]int64, len(k.metadata.Partitions))
	for _, topic := range response.Topics {
		for _, p := range topic.Partitions {
			if err := kerr.ErrorForCode(p.ErrorCode); err != nil {
				return nil, err
			}
			if p.Partition < 0 || int(p.Partition) >= len(offsets) {
				return nil, kerr.UnknownTopicOrPartition
			}
			offsets[p.Partition] = p.Offset
		}
	}
	return offsets, nil
}

// lastRecords returns the last committed record of each partition that has one.
func (k *kafkaTarget) lastRecords(ctx context.Context, starts []int64) ([]*kgo.Record, error) {
	ends, err := k.endOffsets(ctx)
	if err != nil {
		return nil, err
	}
	records := make([]*kgo.Record, len(ends))
	var group errgroup.Group
	group.SetLimit(8)
	for i, p := range k.metadata.Partitions {
		group.Go(func() (err error) {
			// Transaction markers and aborted records may follow the last committed record, so search backwards in
			// growing steps.
			for to, step := ends[p.Partition], int64(16); to > starts[p.Partition] && records[i] == nil && err == nil; to, step = to-step, step*4 {
				records[i], err = k.lastRecordBetween(ctx, &p, max(to-step, starts[p.Partition]), to)
			}
			return err
		})
	}
	if err := group.Wait(); err != nil {
		return nil, fmt.Errorf("read the end of the topic: %w", err)
	}
	return slices.DeleteFunc(records, func(r *kgo.Record) bool { return r == nil }), nil
}

func (k *kafkaTarget) lastRecordBetween(ctx context.Context, p *kmsg.MetadataResponseTopicPartition, from, to int64) (last *kgo.Record, err error) {
	for from < to {
		partition := kmsg.NewFetchRequestTopicPartition()
		partition.Partition = p.Partition
		partition.FetchOffset = from
		partition.PartitionMaxBytes = 1 << 20
		request := kmsg.NewPtrFetchRequest()
		request.IsolationLevel = 1 // read_committed
		request.MinBytes = 1
		request.MaxWaitMillis = 1000
		request.Topics = []kmsg.FetchRequestTopic{{Topic: k.topic, TopicID: k.metadata.TopicID, Partitions: []kmsg.FetchRequestTopicPartition{partition}}}
		response, err := request.RequestWith(ctx, k.client.Broker(int(p.Leader)))
		if err != nil {
			return nil, err
		}
		if len(response.Topics) != 1 || len(response.Topics[0].Partitions) != 1 {
			return nil, errors.Join(fmt.Errorf("no response for partition %d", p.Partition), kerr.ErrorForCode(response.ErrorCode))
		}
		options := kgo.ProcessFetchPartitionOpts{Offset: from, IsolationLevel: kgo.ReadCommitted(), Partition: p.Partition}
		fetched, next := kgo.ProcessFetchPartition(options, &response.Topics[0].Partitions[0], kgo.DefaultDecompressor(), nil)
		switch {
		case fetched.Err != nil:
			return nil, fetched.Err
		case len(fetched.Records) > 0:
			last = fetched.Records[len(fetched.Records)-1]
		case next <= from && fetched.LastStableOffset < to:
			return nil, fmt.Errorf("partition %d has an open transaction", p.Partition)
		case next <= from: // no progress: compaction has removed the remaining records
			return last, nil
		}
		from = next
	}
	return last, nil
}
