// Appends standard input to a file, which the `hdfs` command of Go's client cannot do.
// Usage: append HOST:PORT PATH
package main

import (
	"io"
	"log"
	"os"

	"github.com/colinmarc/hdfs"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	client, err := hdfs.New(os.Args[1])
	check(err)
	file, err := client.Append(os.Args[2])
	check(err)
	_, err = io.Copy(file, os.Stdin)
	check(err)
	check(file.Close())
}
