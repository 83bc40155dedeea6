package pubsub

import (
	"fmt"

	"github.com/ThreeDotsLabs/watermill/message"

	"leat/api"
	"leat/eventstore/domain"
)

// CausedByHeader is the metadata with the causes of a message: Leat's message ids, separated by commas.
const CausedByHeader = api.CausedByHeader

// receivedCausesKey holds a copy of CausedByHeader in a received message, to recognize forwarded metadata. Handlers often
// copy metadata, but the causes of the received message must not become those of the published one.
const receivedCausesKey = "_leat_received_causes"

// causesOf returns the causes that the publisher has put into the metadata.
func causesOf(metadata message.Metadata) ([]domain.MessageID, error) {
	text := metadata.Get(CausedByHeader)
	if text == metadata.Get(receivedCausesKey) || text == "" {
		return nil, nil
	}
	causes, err := api.ParseCauses(text)
	if err != nil {
		return nil, fmt.Errorf("metadata: %s: %w", CausedByHeader, err)
	}
	return causes, nil
}

func setCausesMetadata(metadata message.Metadata, causes []domain.MessageID) {
	delete(metadata, CausedByHeader) // a user-set header of this name must not be mistaken for recorded causes
	if len(causes) > 0 {
		text := api.FormatCauses(causes)
		metadata[CausedByHeader] = text
		metadata[receivedCausesKey] = text
	}
}
