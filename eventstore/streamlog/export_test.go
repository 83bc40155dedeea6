package streamlog

// The statements of the package.
const (
	ContentSQL = contentSQL
	DenseSQL   = denseSQL
	LocateSQL  = locateSQL
	PageSQL    = pageSQL
)
