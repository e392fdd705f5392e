package main

import (
	"fmt"
	"net/http"
	"net/http/cgi"
	"path/filepath"
	"strings"
)

// serveGit handles go-import discovery and Git's smart HTTP protocol for the repositories root/OWNER/NAME.
func serveGit(answer http.ResponseWriter, asked *http.Request, root string) {
	if !asked.URL.Query().Has("go-get") {
		backend := cgi.Handler{
			Path: "/usr/bin/env",
			Args: []string{"git", "http-backend"},
			Env:  []string{"GIT_PROJECT_ROOT=" + root, "GIT_HTTP_EXPORT_ALL=1"},
		}
		backend.ServeHTTP(answer, asked)
		return
	}
	elements := strings.Split(asked.URL.Path, "/")
	if len(elements) < 3 || !isDirectory(filepath.Join(root, elements[1], elements[2])) {
		http.NotFound(answer, asked)
		return
	}
	module := asked.Host + strings.Join(elements[:3], "/")
	fmt.Fprintf(answer, `<html><head><meta name="go-import" content="%s git https://%[1]s"></head></html>`, module)
}
