// Gonote opens a manifest with golang.org/x/mod/sumdb/note, for the nodes whose ids are given, and prints who signed
// it and then its text.
//
//	go run . NODE… <v1.2.0.manifest
package main

import (
	"encoding/base32"
	"fmt"
	"io"
	"log"
	"os"
	"strings"

	"golang.org/x/mod/sumdb/note"
)

func main() {
	var known []note.Verifier
	for _, id := range os.Args[1:] {
		key, err := base32.StdEncoding.WithPadding(base32.NoPadding).DecodeString(strings.ToUpper(id))
		if err != nil {
			log.Fatal(err)
		}
		text, err := note.NewEd25519VerifierKey(id, key)
		if err != nil {
			log.Fatal(err)
		}
		verifier, err := note.NewVerifier(text)
		if err != nil {
			log.Fatal(err)
		}
		known = append(known, verifier)
	}
	msg, err := io.ReadAll(os.Stdin)
	if err != nil {
		log.Fatal(err)
	}
	opened, err := note.Open(msg, note.VerifierList(known...))
	if err != nil {
		log.Fatal(err)
	}
	for _, signature := range opened.Sigs {
		fmt.Println(signature.Name)
	}
	fmt.Print(opened.Text)
}
