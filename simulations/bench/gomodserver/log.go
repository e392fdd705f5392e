package main

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"time"
)

// A requestLog has a line for each event. It starts with the Unix time and the client's address, followed by one of:
//
//	CONNECT
//	METHOD PATH                     The method of a HEAD or a request for a single byte is PROBE.
//	DONE PATH STATUS BYTES START    The response is written, though its end may still be in the socket's buffer.
type requestLog struct{ file io.Writer }

func (l requestLog) write(fields ...any) {
	fmt.Fprintln(l.file, append([]any{now()}, fields...)...)
}

func now() string {
	return fmt.Sprintf("%.4f", float64(time.Now().UnixMicro())/1e6)
}

// server returns a server for handler that logs its connections and requests.
func (l requestLog) server(handler http.Handler) *http.Server {
	return &http.Server{
		ConnState: func(connection net.Conn, state http.ConnState) {
			if state == http.StateNew {
				l.write(connection.RemoteAddr(), "CONNECT")
			}
		},
		Handler: http.HandlerFunc(func(answer http.ResponseWriter, asked *http.Request) {
			kind, path, start := asked.Method, asked.URL.Path, now()
			if kind == http.MethodHead || asked.Header.Get("Range") == "bytes=0-0" {
				kind = "PROBE"
			}
			l.write(asked.RemoteAddr, kind, path)
			counted := &countingWriter{ResponseWriter: answer, status: http.StatusOK}
			handler.ServeHTTP(counted, asked)
			l.write(asked.RemoteAddr, "DONE", path, counted.status, counted.bytes, start)
		}),
	}
}

type countingWriter struct {
	http.ResponseWriter
	status, bytes int
}

func (w *countingWriter) WriteHeader(status int) {
	w.status = status
	w.ResponseWriter.WriteHeader(status)
}

func (w *countingWriter) Write(data []byte) (int, error) {
	written, err := w.ResponseWriter.Write(data)
	w.bytes += written
	return written, err
}
