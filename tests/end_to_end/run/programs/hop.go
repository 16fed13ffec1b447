// Responds on port 8080 with "go", and the response of the URL in its argument.
package main

import (
	"io"
	"log"
	"net/http"
	"os"
)

func main() {
	log.Fatal(http.ListenAndServe(":8080", http.HandlerFunc(func(out http.ResponseWriter, _ *http.Request) {
		next, err := http.Get(os.Args[1])
		if err != nil {
			http.Error(out, err.Error(), http.StatusBadGateway)
			return
		}
		defer next.Body.Close()
		io.WriteString(out, "go ")
		io.Copy(out, next.Body)
	})))
}
