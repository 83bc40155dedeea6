package streamlog

// The statements of the package.
const (
	ActivePageSQL = activePageSQL
	CachedPlanSQL = cachedPlanSQL
	ContentSQL    = contentSQL
	DenseSQL      = denseSQL
	LocateSQL     = locateSQL
	PageSQL       = pageSQL
)
