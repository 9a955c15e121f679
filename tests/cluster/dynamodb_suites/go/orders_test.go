package orders

import (
	"context"
	"os"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
)

func TestOrders(t *testing.T) {
	client := dynamodb.New(dynamodb.Options{
		Region:           os.Getenv("AWS_REGION"),
		EndpointResolver: dynamodb.EndpointResolverFromURL(os.Getenv("AWS_ENDPOINT_URL_DYNAMODB")),
		Credentials: aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
			return aws.Credentials{AccessKeyID: "testing", SecretAccessKey: "testing"}, nil
		}),
	})
	var items []Item
	for _, id := range []string{"1", "2", "3"} {
		items = append(items, Item{"customer": Text("ann"), "id": Text(id)})
	}
	if err := Save(client, items); err != nil {
		t.Fatal(err)
	}
	for _, list := range []func(*dynamodb.Client, string) ([]Item, error){ListCarelessly, List} {
		if found, err := list(client, "ann"); len(found) != 3 {
			t.Fatal(found, err)
		}
	}
	if err := DeleteCarelessly(client, items[1:]); err != nil {
		t.Fatal(err)
	}
	// One item remains, beside the one that was loaded.
	if count, err := CountCarelessly(client); count != 2 {
		t.Fatal(count, err)
	}
}
