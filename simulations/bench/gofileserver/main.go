// Command gofileserver serves a directory with Go's own net/http file server: the baseline of the benchmarks.
//
//	gofileserver -dir DIR [-listen 127.0.0.1:0] [-tls FILE.pem]
//
// Prints "ready http://HOST:PORT" on a line of its own. With -tls it serves HTTPS, and offers HTTP/2.
package main

import (
	"flag"
	"fmt"
	"log"
	"net"
	"net/http"
)

func main() {
	dir := flag.String("dir", ".", "directory to serve")
	listen := flag.String("listen", "127.0.0.1:0", "host:port; port 0 takes a free one")
	pem := flag.String("tls", "", "file with key and certificate")
	flag.Parse()
	listener, err := net.Listen("tcp", *listen)
	if err != nil {
		log.Fatal(err)
	}
	files := http.FileServer(http.Dir(*dir))
	if *pem != "" {
		fmt.Printf("ready https://%s\n", listener.Addr())
		log.Fatal(http.ServeTLS(listener, files, *pem, *pem))
	}
	fmt.Printf("ready http://%s\n", listener.Addr())
	log.Fatal(http.Serve(listener, files))
}
