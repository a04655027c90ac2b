// Package takeover tests 'matriarch takeover' against real Patroni clusters with etcd and HAProxy.
//
// The variable MATRIARCH_PATRONI names Patroni's script. The default is the patroni in PATH.
package takeover
