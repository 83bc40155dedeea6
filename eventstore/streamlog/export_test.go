package streamlog

// The statements of the package.
const (
	ActivePageSQL = activePageSQL
	CachedPlanSQL = cachedPlanSQL
	ContentSQL    = contentSQL
	DenseSQL      = contentByRangeSQL
	LocateSQL     = locateSQL
	PageSQL       = pageSQL
)
