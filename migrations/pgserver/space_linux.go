package pgserver

const freeSpaceIsExact = true
