// Package orders has three planted mistakes. List and Save are their correct twins.
package orders

import (
	"context"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"
)

type Item = map[string]types.AttributeValue
type Writes = map[string][]types.WriteRequest

func Text(value string) types.AttributeValue { return &types.AttributeValueMemberS{Value: value} }

func query(condition string, customer string) *dynamodb.QueryInput {
	return &dynamodb.QueryInput{
		TableName:                 aws.String("orders"),
		KeyConditionExpression:    aws.String(condition),
		ExpressionAttributeNames:  map[string]string{"#0": "customer"},
		ExpressionAttributeValues: Item{":0": Text(customer), ":1": Text("0")},
	}
}

func ListCarelessly(client *dynamodb.Client, customer string) ([]Item, error) {
	page, err := client.Query(context.Background(), query("#0 = :0 AND id > :1", customer))
	if err != nil {
		return nil, err
	}
	return page.Items, nil
}

func List(client *dynamodb.Client, customer string) (items []Item, err error) {
	pages := dynamodb.NewQueryPaginator(client, query("#0 = :0 AND id >= :1", customer))
	for pages.HasMorePages() {
		page, err := pages.NextPage(context.Background())
		if err != nil {
			return nil, err
		}
		items = append(items, page.Items...)
	}
	return items, nil
}

func CountCarelessly(client *dynamodb.Client) (int32, error) {
	input := &dynamodb.ScanInput{TableName: aws.String("orders"), Select: types.SelectCount}
	page, err := client.Scan(context.Background(), input)
	if err != nil {
		return 0, err
	}
	return page.Count, nil
}

func DeleteCarelessly(client *dynamodb.Client, keys []Item) error {
	writes := Writes{}
	for _, key := range keys {
		writes["orders"] = append(writes["orders"], types.WriteRequest{DeleteRequest: &types.DeleteRequest{Key: key}})
	}
	_, err := client.BatchWriteItem(context.Background(), &dynamodb.BatchWriteItemInput{RequestItems: writes})
	return err
}

func Save(client *dynamodb.Client, items []Item) error {
	writes := Writes{}
	for _, item := range items {
		writes["orders"] = append(writes["orders"], types.WriteRequest{PutRequest: &types.PutRequest{Item: item}})
	}
	for len(writes) > 0 {
		response, err := client.BatchWriteItem(context.Background(), &dynamodb.BatchWriteItemInput{RequestItems: writes})
		if err != nil {
			return err
		}
		writes = response.UnprocessedItems
	}
	return nil
}
