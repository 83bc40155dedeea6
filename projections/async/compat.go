package async

import "embed"

// SQL is empty: this package has no SQL functions.
//
// Deprecated: Omit it from the arguments of migrations.Run.
var SQL embed.FS
