package api

import (
	"time"

	"leat/eventstore/domain"
)

// Takeover is the outcome of a takeover. It lists what a restore had brought back, and this request has removed again.
type Takeover struct {
	Archives        []TakeoverArchive  `json:"archives" nullable:"false" doc:"the continuous archives that were compared with the log"`
	NightlyArchives []string           `json:"nightlyArchives,omitempty" doc:"the locations of the nightly archives, which were not compared; repeat their erasures with leat erase --archive"`
	Erased          []domain.MessageID `json:"erased" nullable:"false" doc:"the messages that were erased again"`
	Schedules       []string           `json:"schedules,omitempty" doc:"schedules that publish an erased message again; delete them, and erase by the header leat-schedule"`
	Revocations     []RevokedAccess    `json:"revocations" nullable:"false" doc:"the access that was taken away again"`
	NewToken        *TokenFile         `json:"newToken,omitempty" doc:"absent unless no administrator's credentials had remained"`
	Failures        []string           `json:"failures,omitempty" doc:"what could not be read or done; the database has taken over anyway, and a further request does the rest"`
}

// TakeoverArchive is an archive that a takeover has read.
type TakeoverArchive struct {
	Location string    `json:"location"`
	Until    time.Time `json:"until,omitzero" doc:"when its events end; later erasures and revocations are unknown"`
}

// RevokedAccess is access that a takeover has taken away again.
type RevokedAccess struct {
	Kind   string `json:"kind" enum:"token,user,disabled,password,rights,sessions,vhost"`
	User   string `json:"user"`
	Name   string `json:"name,omitempty" doc:"id of the token, or name of the virtual host"`
	Detail string `json:"detail" doc:"what was done, for people"`
}

// TokenFile says where a broker has written an administrator's token.
type TokenFile struct {
	User string `json:"user"`
	File string `json:"file" doc:"on the broker's machine"`
}
