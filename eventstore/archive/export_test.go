package archive

// Tests write row groups of a hundredth of the rows.
func init() { groupRows /= 100 }
