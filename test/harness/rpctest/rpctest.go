// Package rpctest helps tests to implement rpc.Sender.
package rpctest

import "reflect"

// Answer stores answer in the resp argument of Sender.Send, and returns err. It panics if the types do not match.
func Answer(resp, answer any, err error) error {
	reflect.ValueOf(resp).Elem().Set(reflect.ValueOf(answer))
	return err
}
