package api

import (
	"fmt"
	"strings"
	"time"
)

// Disk describes the space that the log takes, and the space that is left.
type Disk struct {
	LogBytes       int64      `json:"logBytes" doc:"size of the log with its indexes"`
	LogBytesPerDay int64      `json:"logBytesPerDay" doc:"how much the log grows in a day, measured over its last day or longer; 0 if that is not known yet"`
	TotalBytes     int64      `json:"totalBytes" doc:"size of the disk of an embedded PostgreSQL, or --disk-budget; 0 if the broker does not know it"`
	FreeBytes      int64      `json:"freeBytes" doc:"free part of totalBytes"`
	ReserveBytes   int64      `json:"reserveBytes" doc:"publishes are refused while less than this is free; 0 if the broker does not know the disk"`
	FullAt         *time.Time `json:"fullAt,omitempty" doc:"when the disk is full if the log goes on growing like this"`
	Low            bool       `json:"low" doc:"true while publishes are refused with disk_low, because the disk is almost full"`
}

// String describes the space in a sentence.
func (d Disk) String() string {
	var text strings.Builder
	fmt.Fprintf(&text, "the log has %s", formatByteSize(d.LogBytes))
	if d.LogBytesPerDay > 0 {
		fmt.Fprintf(&text, " and grows by %s a day", formatByteSize(d.LogBytesPerDay))
	}
	if d.TotalBytes > 0 {
		fmt.Fprintf(&text, "; %s of %s are free", formatByteSize(d.FreeBytes), formatByteSize(d.TotalBytes))
	}
	if d.FullAt != nil {
		fmt.Fprintf(&text, ", which is enough until %s", d.FullAt.Format(time.DateOnly))
	}
	if d.Low {
		text.WriteString("; publishes are refused")
		if d.ReserveBytes > 0 {
			fmt.Fprintf(&text, " until %s are free", formatByteSize(d.ReserveBytes))
		}
	}
	return text.String()
}

// formatByteSize formats a human-readable size, such as 1.5 GB.
func formatByteSize(size int64) string {
	value, unit := float64(size), "bytes"
	for _, next := range []string{"kB", "MB", "GB", "TB"} {
		if value < 1000 {
			break
		}
		value, unit = value/1000, next
	}
	if value >= 10 || unit == "bytes" {
		return fmt.Sprintf("%.0f %s", value, unit)
	}
	return fmt.Sprintf("%.1f %s", value, unit)
}
