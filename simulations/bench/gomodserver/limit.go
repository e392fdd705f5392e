package main

import (
	"net"
	"net/http"
	"strconv"
	"sync"
	"time"
)

// A rateLimit allows each client a number of requests to each host in any minute.
type rateLimit struct {
	perMinute int
	lock      sync.Mutex
	accepted  map[string][]time.Time
}

// limited returns a handler that answers excess requests with 429 and Retry-After. A limit of 0 allows all.
func limited(handler http.Handler, perMinute int) http.Handler {
	if perMinute == 0 {
		return handler
	}
	limit := &rateLimit{perMinute: perMinute, accepted: map[string][]time.Time{}}
	return http.HandlerFunc(func(answer http.ResponseWriter, asked *http.Request) {
		client, _, _ := net.SplitHostPort(asked.RemoteAddr)
		if wait := limit.take(client + " " + asked.Host); wait > 0 {
			answer.Header().Set("Retry-After", strconv.Itoa(int(wait.Seconds())+1))
			http.Error(answer, "too many requests", http.StatusTooManyRequests)
			return
		}
		handler.ServeHTTP(answer, asked)
	})
}

// take counts a request and returns 0, or returns the time until one is allowed.
func (l *rateLimit) take(key string) time.Duration {
	l.lock.Lock()
	defer l.lock.Unlock()
	times := l.accepted[key]
	if len(times) == l.perMinute {
		if wait := time.Minute - time.Since(times[0]); wait > 0 {
			return wait
		}
		times = times[1:]
	}
	l.accepted[key] = append(times, time.Now())
	return 0
}
