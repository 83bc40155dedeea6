package archive

// Tests write row groups of a hundredth of the rows, and blocks of a hundredth of the bytes. A reader keeps few of them.
func init() {
	SetScale(100)
	keptBlocks = 10
}

// SetScale divides the sizes of row groups and blocks.
func SetScale(n int) { groupRows, blockBytes = realGroupRows/n, realBlockBytes/n }

var realGroupRows, realBlockBytes = groupRows, blockBytes
