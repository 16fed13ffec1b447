// The steady traffic of day-two.sh and istio-migration.sh: "load FILE FLOW=URL...".
//
// Each flow makes one call at a time, and finishes its last one after SIGTERM. The scheme of its URL says what a call is:
//
//	http       a POST on a kept connection, with the URL's fragment as its Host
//	grpc       a health check on a kept connection, with the fragment as its authority
//	tcp        a POST on a new connection, for a port that the mesh treats as TCP
//	redis      a PING on one long TCP connection, whose end counts as a lost call
//	denied     a POST on a new connection, which must get status 403
//	closed     a POST on a new connection, which must be closed without a response
//	plaintext  a POST to each address of the host, which must get no response
//
// The User-Agent of each request is the host name, so that a server can tell which pod has called.
// Each call appends a line to FILE: its start in Unix milliseconds, the flow, the outcome, and the reason of a failure.
// The outcome is "ok", "lost" for a call that had to succeed, or "passed" for one that had to be refused.
package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"
)

const (
	pause   = 100 * time.Millisecond
	timeout = 10 * time.Second
	// A call that must be refused needs a new connection, which costs more than a call on a kept one.
	refusedPause = 500 * time.Millisecond
	// The address of a pod that has just been deleted does not respond.
	plaintextTimeout = time.Second
)

var (
	errPassed = errors.New("status 200")
	// The call says nothing about the mesh, and is not recorded.
	errNoTarget = errors.New("the host has no address")
)

func main() {
	file, err := os.OpenFile(os.Args[1], os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		log.Fatal(err)
	}
	running, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	var flows sync.WaitGroup
	for _, argument := range os.Args[2:] {
		flow, address, _ := strings.Cut(argument, "=")
		target, err := url.Parse(address)
		if err != nil {
			log.Fatal(err)
		}
		start := func(pause time.Duration, call func() error) {
			flows.Go(func() { repeat(running, file, flow, pause, call) })
		}
		switch target.Scheme {
		case "http":
			start(pause, httpCall(target, &http.Transport{}))
		case "grpc":
			start(pause, grpcCall(target))
		case "tcp":
			start(pause, httpCall(target, &http.Transport{DisableKeepAlives: true}))
		case "redis":
			start(pause, redisCall(target))
		case "denied":
			start(refusedPause, deniedCall(target))
		case "closed":
			start(refusedPause, closedCall(target))
		case "plaintext":
			start(refusedPause, plaintextCall(target))
		default:
			log.Fatalf("%s has an unknown scheme", argument)
		}
	}
	flows.Wait()
}

func repeat(running context.Context, file io.Writer, flow string, pause time.Duration, call func() error) {
	for ; running.Err() == nil; time.Sleep(pause) {
		start := time.Now()
		switch err := call(); {
		case err == nil:
			fmt.Fprintln(file, start.UnixMilli(), flow, "ok")
		case errors.Is(err, errPassed):
			fmt.Fprintln(file, start.UnixMilli(), flow, "passed", err)
		case !errors.Is(err, errNoTarget):
			fmt.Fprintf(file, "%d %s lost after %.1f s: %q\n", start.UnixMilli(), flow, time.Since(start).Seconds(), err)
		}
	}
}

func httpCall(target *url.URL, transport *http.Transport) func() error {
	client := &http.Client{Timeout: timeout, Transport: transport}
	return func() error {
		response, body, err := post(client, "http://"+target.Host, target.Fragment, http.Header{})
		if err == nil && response.StatusCode != http.StatusOK {
			return unexpected(response, body)
		}
		return err
	}
}

func grpcCall(target *url.URL) func() error {
	var protocols http.Protocols
	protocols.SetUnencryptedHTTP2(true)
	client := &http.Client{Timeout: timeout, Transport: &http.Transport{Protocols: &protocols}}
	header := http.Header{"Content-Type": {"application/grpc"}, "Te": {"trailers"}}
	return func() error {
		response, _, err := post(client, "http://"+target.Host+"/grpc.health.v1.Health/Check", target.Fragment, header)
		if err == nil && response.Trailer.Get("Grpc-Status") != "0" {
			return fmt.Errorf("status %d, headers %v, trailers %v", response.StatusCode, response.Header, response.Trailer)
		}
		return err
	}
}

func redisCall(target *url.URL) func() error {
	var connection net.Conn
	return func() (err error) {
		if connection == nil {
			if connection, err = net.DialTimeout("tcp", target.Host, timeout); err != nil {
				return err
			}
		}
		if err = ping(connection); err != nil {
			connection.Close()
			connection = nil
		}
		return err
	}
}

func ping(connection net.Conn) error {
	connection.SetDeadline(time.Now().Add(timeout))
	if _, err := io.WriteString(connection, "PING\r\n"); err != nil {
		return err
	}
	reply, err := bufio.NewReader(connection).ReadString('\n')
	if err == nil && reply != "+PONG\r\n" {
		return fmt.Errorf("the reply is %s", reply)
	}
	return err
}

func deniedCall(target *url.URL) func() error {
	client := &http.Client{Timeout: timeout, Transport: &http.Transport{DisableKeepAlives: true}}
	return func() error {
		response, body, err := post(client, "http://"+target.Host, "", http.Header{})
		switch {
		case err != nil || response.StatusCode == http.StatusForbidden:
			return err
		case response.StatusCode == http.StatusOK:
			return errPassed
		}
		return unexpected(response, body)
	}
}

func closedCall(target *url.URL) func() error {
	client := &http.Client{Timeout: timeout, Transport: &http.Transport{DisableKeepAlives: true}}
	return func() error {
		_, _, err := post(client, "http://"+target.Host, "", http.Header{})
		switch {
		case err == nil:
			return errPassed
		case os.IsTimeout(err):
			return err
		}
		return nil
	}
}

func plaintextCall(target *url.URL) func() error {
	client := &http.Client{Timeout: plaintextTimeout, Transport: &http.Transport{DisableKeepAlives: true}}
	return func() error {
		lookup, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		addresses, err := net.DefaultResolver.LookupHost(lookup, target.Hostname())
		if err != nil {
			return errNoTarget
		}
		for _, address := range addresses {
			response, _, err := post(client, "http://"+net.JoinHostPort(address, target.Port()), "", http.Header{})
			if err == nil && response.StatusCode == http.StatusOK {
				return fmt.Errorf("%w from %s", errPassed, address)
			}
		}
		return nil
	}
}

// Go would repeat a GET whose connection breaks, and so hide the failure. The body is an empty message of gRPC.
func post(client *http.Client, address, host string, header http.Header) (*http.Response, []byte, error) {
	request, err := http.NewRequest(http.MethodPost, address, bytes.NewReader(make([]byte, 5)))
	if err != nil {
		return nil, nil, err
	}
	header.Set("User-Agent", os.Getenv("HOSTNAME"))
	request.Host, request.Header = host, header
	response, err := client.Do(request)
	if err != nil {
		return nil, nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	return response, body, err
}

func unexpected(response *http.Response, body []byte) error {
	return fmt.Errorf("status %d: %.200s", response.StatusCode, body)
}
