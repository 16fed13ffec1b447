// The service of istio-migration.sh: "server FILE".
//
// It answers every request with success: HTTP on port 8080, gRPC on 7070, and HTTP again on 9090, which the mesh treats as TCP.
// Each request appends a line to FILE: the time in Unix milliseconds, the caller's pod, this pod, the port, and the header
// X-Forwarded-Client-Cert. A sidecar adds that header to a request that arrives by mutual TLS.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"
)

func main() {
	file, err := os.OpenFile(os.Args[1], os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		log.Fatal(err)
	}
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	protocols.SetUnencryptedHTTP2(true)
	for _, port := range []string{"7070", "9090", "8080"} {
		server := http.Server{Addr: ":" + port, Protocols: &protocols, Handler: handler(file, port)}
		go func() { log.Fatal(server.ListenAndServe()) }()
	}
	running, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	<-running.Done()
}

func handler(file io.Writer, port string) http.HandlerFunc {
	return func(response http.ResponseWriter, request *http.Request) {
		if request.URL.Path == "/ready" {
			return
		}
		io.Copy(io.Discard, request.Body)
		fmt.Fprintln(file, time.Now().UnixMilli(), request.UserAgent(), os.Getenv("HOSTNAME"), port, request.Header.Get("X-Forwarded-Client-Cert"))
		if request.Header.Get("Content-Type") == "application/grpc" {
			response.Header().Set("Content-Type", "application/grpc")
			response.Header().Set(http.TrailerPrefix+"Grpc-Status", "0")
			// These five bytes are an empty message.
			response.Write(make([]byte, 5))
		}
	}
}
