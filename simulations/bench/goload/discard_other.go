//go:build !linux

package main

import "net"

// discard reads the bytes, because only Linux can drop them without copying.
func discard(conn *net.TCPConn, p []byte) (int, error) { return conn.Read(p) }
