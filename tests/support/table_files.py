"""A SAM template and a NoSQL Workbench model, for the tests of ``--load``."""

TEMPLATE = """
AWSTemplateFormatVersion: 2010-09-09
Transform: AWS::Serverless-2016-10-31
Parameters:
  Stage: {Type: String, Default: dev}
  Capacity: {Type: Number}
  Names: {Type: CommaDelimitedList, Default: "one, two"}
  Stored: {Type: "AWS::SSM::Parameter::Value<String>", Default: /shop/table}
Mappings:
  Stages: {dev: {Table: mapped}}
Conditions:
  IsLive: !Equals [!Ref Stage, live]
  IsTest: !Not [!Condition IsLive]
Resources:
  Handler:
    Type: AWS::Serverless::Function
    Properties: {Role: !GetAtt Role.Arn}
  Orders:
    Type: AWS::DynamoDB::Table
    Properties:
      TableName: !Sub "${Stage}-orders"
      AttributeDefinitions:
        - {AttributeName: no, AttributeType: S}
        - {AttributeName: total, AttributeType: N}
      KeySchema: [{AttributeName: no, KeyType: HASH}]
      GlobalSecondaryIndexes:
        - IndexName: by-total
          KeySchema: [{AttributeName: total, KeyType: HASH}]
          Projection: {ProjectionType: ALL}
          ProvisionedThroughput: {ReadCapacityUnits: !Ref Capacity}
        - !If [IsTest, !Ref "AWS::NoValue", !ImportValue index]
      SSESpecification: {KMSMasterKeyId: !ImportValue key}
      StreamSpecification: {StreamViewType: NEW_IMAGE}
      TimeToLiveSpecification: {AttributeName: until, Enabled: true}
  Sessions:
    Type: AWS::Serverless::SimpleTable
  Audit:
    Type: AWS::DynamoDB::GlobalTable
    Condition: IsLive
"""
_TITLE = {"AttributeName": "title", "AttributeType": "S"}
_YEAR = {"AttributeName": "year", "AttributeType": "N"}
MODEL = {
    "ModelName": "Music",
    "DataModel": [
        {
            "TableName": "songs",
            "KeyAttributes": {"PartitionKey": _TITLE},
            "GlobalSecondaryIndexes": [
                {
                    "IndexName": "by-year",
                    "KeyAttributes": {"PartitionKey": _YEAR, "SortKey": _TITLE},
                    "Projection": {"ProjectionType": "ALL"},
                }
            ],
            "TableData": [{"title": {"S": "a"}, "year": {"N": "1999"}}],
            "TableFacets": [{"TableData": [{"title": {"S": "b"}, "year": {"N": "2001"}}]}],
        }
    ],
}
