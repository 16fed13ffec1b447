// Applies a Service, sees it in a watch, and gets web.csr signed. The argument is the control plane's HOST:PORT.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"meshstore.io/api/cav1"
	"meshstore.io/api/meshv1"
)

const service = "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 80}]}}"

func main() {
	ctx := context.Background()
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile("credentials/ca.crt")))
	certificate := must(tls.LoadX509KeyPair("credentials/admin.crt", "credentials/admin.key"))
	mtls := credentials.NewTLS(&tls.Config{RootCAs: roots, Certificates: []tls.Certificate{certificate}})
	conn := must(grpc.NewClient(os.Args[1], grpc.WithTransportCredentials(mtls)))
	defer conn.Close()

	mesh := meshv1.NewMeshClient(conn)
	must(mesh.Apply(ctx, &meshv1.ApplyRequest{Sources: []*meshv1.Source{{Name: "web.yaml", Text: service}}}))

	// The first response has the current Services. Each later one has changes.
	watch := must(mesh.Watch(ctx, &meshv1.WatchRequest{Kind: "Service"}))
	for _, change := range must(watch.Recv()).Changes {
		fmt.Println("watching", change.Resource.Name)
	}

	csr := string(must(os.ReadFile("web.csr")))
	request := &cav1.IssueCertificateRequest{Namespace: "default", ServiceAccount: "web", Csr: csr, TtlSeconds: 3600}
	issued := must(cav1.NewCertificateAuthorityClient(conn).IssueCertificate(ctx, request))
	if err := os.WriteFile("web.crt", []byte(strings.Join(issued.CertChain, "")), 0o644); err != nil {
		log.Fatal(err)
	}
	fmt.Println("signed", issued.SpiffeId)
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
