package decide

// DescribeForTest is view.Describe, which only the external test package can import.
var DescribeForTest Describer
