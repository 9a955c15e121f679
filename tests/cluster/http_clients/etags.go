// Usage: go run etags.go URL. Chains requests by their ETags, and prints what happened.
// The node must have an atomic table "go".
package main

import (
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"strings"
	"time"
)

type response struct {
	status int
	header http.Header
	body   string
}

// send makes a request. If condition names a header, its value is the ETag of an earlier response.
func send(method, path, body, condition string, earlier response) response {
	request, err := http.NewRequest(method, os.Args[1]+path, strings.NewReader(body))
	check(err)
	if condition != "" {
		request.Header.Set(condition, earlier.header.Get("ETag"))
	}
	received, err := http.DefaultClient.Do(request)
	check(err)
	defer received.Body.Close()
	data, err := io.ReadAll(received.Body)
	check(err)
	return response{received.StatusCode, received.Header, string(data)}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	const seat, cart = "/tables/go/keys/12%2FA", "/tables/default/keys/go"
	free := send("GET", seat, "", "", response{})
	first := send("PUT", seat, "ann", "If-Match", free)
	second := send("PUT", seat, "ben", "If-Match", first)
	stale := send("PUT", seat, "cleo", "If-Match", first)
	deleted := send("DELETE", seat, "", "If-Match", stale)
	again := send("PUT", seat, "dave", "If-Match", deleted)
	fmt.Println("conditional writes:",
		free.status, first.status, second.status, stale.status, deleted.status, again.status)

	poll := func(name string, earlier response) response {
		began := time.Now()
		polled := send("GET", cart+"?wait=1", "", "If-None-Match", earlier)
		waited := time.Since(began) > 900*time.Millisecond
		fmt.Printf("poll after %s: %d, waited: %t\n", name, polled.status, waited)
		return polled
	}
	poll("a put", send("PUT", cart+"?replace=true", "book", "", response{}))
	missing := poll("a delete", send("DELETE", cart, "", "", response{}))

	polled := make(chan response)
	go func() { polled <- send("GET", cart+"?wait=300", "", "If-None-Match", missing) }()
	written := send("PUT", cart+"?replace=true", "pen", "", response{})
	changed := <-polled
	fmt.Println("poll during a put:", changed.status, changed.body)
	fmt.Println("keep-alive:", written.header.Get("Keep-Alive"))
}
