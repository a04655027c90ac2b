package authz

// The tests are outside the package, because the packages that declare the calls import it.
var OperatorParameters, ViewerParameters, OperatorPlugins = operatorParameters, viewerParameters, operatorPlugins

var CheckOperatorCall = checkOperatorCall
