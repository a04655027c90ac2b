package transport

// SetIncarnation changes the incarnation that later handshakes require.
func (n *NodeTLS) SetIncarnation(i uint64) { n.incarnation.Store(i) }
