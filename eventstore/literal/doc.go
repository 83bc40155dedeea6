// Package literal parses values as people write them: durations, sizes, numbers, booleans, times, time zones,
// lists and text files. Flags, environment variables, configuration files and the HTTP API all use it, so a
// spelling means the same everywhere. Ambiguous input is an error that names the cause. JSONFault does that for JSON.
// The manual promises spellings such as 7d and 2030-12-01 10:00, which the standard library's parsers refuse.
//
// Errors are predicates, such as "must be a duration", for the caller to prefix with the field or flag.
//
// This package is not part of Leat's public API, and may change in any release.
package literal
