package pgserver

const freeSpaceIsExact = false
