// Package gateway offers a cluster's proxies on a port of an application's own host (decision 131). Only that host can
// notice a lost node for every driver.
//
// The gateway asks each node's proxy for its status four times a second, and sends new connections to one node that can
// serve them. It copies bytes without interpreting them, and never decides which server is the primary.
//
// It closes a node's sessions only while another node answers, and only in these cases:
//   - The node's host has been silent for a second longer than the setting tolerated_silence.
//   - The host answers, but its proxy has not reacted for six seconds longer than that setting.
//   - The node has missed a failover.
package gateway
