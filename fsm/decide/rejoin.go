package decide

// RewindStop is the value of rewind_failure that leaves a failed rewind to an operator.
const RewindStop = "stop"
