// A grpc-go server and client for the tests of proxyless gRPC. ../programs/grpc_echo.py describes the commands.
package main

import (
	"context"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	xdscredentials "google.golang.org/grpc/credentials/xds"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/xds"
)

// Messages are strings, which needs no generated code.
type textCodec struct{}

func (textCodec) Name() string                        { return "proto" }
func (textCodec) Marshal(message any) ([]byte, error) { return []byte(*message.(*string)), nil }
func (textCodec) Unmarshal(data []byte, message any) error {
	*message.(*string) = string(data)
	return nil
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func serve(port, name string, options ...grpc.ServerOption) {
	var flaky atomic.Int64
	handler := grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		if err := stream.RecvMsg(new(string)); err != nil {
			return err
		}
		switch method, _ := grpc.MethodFromServerStream(stream); path.Base(method) {
		case "Slow":
			time.Sleep(30 * time.Second)
		case "Flaky":
			if flaky.Add(1)%2 == 1 {
				return status.Error(codes.Unavailable, "flaky")
			}
		}
		return stream.SendMsg(&name)
	})
	listener := must(net.Listen("tcp", ":"+port))
	if os.Getenv("GRPC_XDS_BOOTSTRAP") == "" {
		log.Fatal(grpc.NewServer(handler).Serve(listener))
	}
	log.Fatal(must(xds.NewGRPCServer(append(options, handler)...)).Serve(listener))
}

func dial(target string) *grpc.ClientConn {
	credentials := must(xdscredentials.NewClientCredentials(xdscredentials.ClientOptions{FallbackCreds: insecure.NewCredentials()}))
	return must(grpc.NewClient(target, grpc.WithTransportCredentials(credentials)))
}

func call(channel *grpc.ClientConn, method string, headers ...string) string {
	var response string
	ctx := metadata.AppendToOutgoingContext(context.Background(), headers...)
	if err := channel.Invoke(ctx, "/echo.Echo/"+method, new(string), &response); err != nil {
		log.Print(err)
		return strings.ToLower(status.Code(err).String())
	}
	return response
}

func client(port string) {
	var channels sync.Map
	http.HandleFunc("/{target}/{method}", func(response http.ResponseWriter, request *http.Request) {
		channel, _ := channels.LoadOrStore(request.PathValue("target"), dial("xds:///"+request.PathValue("target")))
		var headers, outcomes []string
		for name, values := range request.URL.Query() {
			for _, value := range values {
				headers = append(headers, name, value)
			}
		}
		for range 10 {
			outcomes = append(outcomes, call(channel.(*grpc.ClientConn), request.PathValue("method"), headers...))
		}
		slices.Sort(outcomes)
		fmt.Fprintln(response, strings.Join(slices.Compact(outcomes), " "))
	})
	log.Fatal(http.ListenAndServe("127.0.0.1:"+port, nil))
}

func main() {
	encoding.RegisterCodec(textCodec{})
	switch arguments := os.Args[2:]; os.Args[1] {
	case "serve":
		credentials := must(xdscredentials.NewServerCredentials(xdscredentials.ServerOptions{FallbackCreds: insecure.NewCredentials()}))
		serve(arguments[0], arguments[1], grpc.Creds(credentials))
	case "serve-without-credentials":
		serve(arguments[0], arguments[1])
	case "call":
		fmt.Println(call(dial(arguments[0]), arguments[1]))
	case "client":
		client(arguments[0])
	}
}
