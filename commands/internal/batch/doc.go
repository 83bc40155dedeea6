// Package batch merges concurrent requests into shared transactions.
package batch
